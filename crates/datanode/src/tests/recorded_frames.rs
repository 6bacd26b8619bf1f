//! Compares frames with those of the present protocol version, which are recorded in `protocol-32.txt`.
//!
//! A test encodes a frame, passes it to [`assert_recorded`], and decodes it. That shows that all releases of this version understand each other.
//! The recorded bytes change only with the version; the names of Rust fields and variants in a line may follow a renaming.
//! docs/internals/namenode.md#versions says how to introduce a new version of the protocol.

use annulet_resp::OwnedArgs;
use bytes::BytesMut;

use crate::peer::wire::parse_request;

/// Each line has a name, a colon, a space, and the escaped bytes.
const RECORDING: &str = include_str!("protocol-32.txt");

/// Panics unless `bytes` are those that were recorded under this name.
#[track_caller]
pub(crate) fn assert_recorded(name: &str, bytes: &[u8]) {
    let line = format!("{name}: {}", bytes.escape_ascii());
    let recorded = RECORDING.lines().find(|it| it.starts_with(&format!("{name}: ")));
    assert_eq!(
        Some(&*line),
        recorded,
        "the protocol is frozen; see docs/internals/namenode.md#versions"
    );
}

/// Returns the frame that `write` encodes. Panics unless that frame was recorded under this name.
#[track_caller]
pub(crate) fn recorded(name: &str, write: impl FnOnce(&mut BytesMut)) -> OwnedArgs {
    let mut out = BytesMut::new();
    write(&mut out);
    assert_recorded(name, &out);
    parse_request(&out).expect("a frame")
}
