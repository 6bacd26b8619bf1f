//! Encodes one request or one reply into a buffer of its own.

use annulet_resp::{Args, Reply, Version, write_request};
use bytes::BytesMut;

/// Returns a command in the RESP form that clients send.
pub(crate) fn request(args: Args<'_>) -> BytesMut {
    let mut out = BytesMut::new();
    write_request(&mut out, args.iter());
    out
}

/// Returns the reply that `write` writes.
pub(crate) fn reply(version: Version, write: impl FnOnce(&mut Reply<'_>)) -> BytesMut {
    let mut out = BytesMut::new();
    write(&mut Reply::new(&mut out, version));
    out
}
