//! Runs a command with many or long keys in stretches, each under locks of its own.
//!
//! No other request of the connection runs meanwhile. Other clients may see the command half done.

use std::ops::Range;
use std::rc::Rc;

use annulet_commands::{MergePolicy, Mode, Run, Spec};
use annulet_resp::{Args, Error, Reply};
use bytes::BytesMut;

use super::merge::MergedReply;
use super::replies::ReplyIndex;
use super::shared::{ConnectionState, Request};
use super::split::SplitRequest;
use super::{barrier, forward, split};
use crate::util::time_slice::TimeSlice;

/// Commands with up to this many keys run under the locks of all their slots at once.
pub(super) const KEYS_MAX: usize = 512;
/// Requests with several keys and up to this many bytes run under the locks of all their slots at once.
pub(super) const BYTES_MAX: usize = 1024 * 1024;
/// Number of keys in the first stretch of a command that reads values, since their lengths are unknown.
const FIRST_KEYS: usize = 64;
/// The target for the bytes of values in a stretch.
const STRETCH_REPLY_BYTES: usize = 1024 * 1024;
/// The largest number of keys of a command that sets all of its keys or none.
const KEYS_OF_ONE_MAX: usize = 4096;
/// The largest length of a request that sets all of its keys or none, if there are several.
const BYTES_OF_ONE_MAX: usize = 16 * 1024 * 1024;

/// How a command with several keys runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Size {
    /// Under the locks of all its slots at once.
    Small,
    /// In stretches: some keys at a time, with the locks released in between.
    Large,
    /// Not at all: it is too large and cannot be split.
    TooLarge,
}

impl Size {
    /// Returns how a command with a request of `bytes` bytes runs.
    pub(super) fn of(spec: &Spec, args: Args<'_>, bytes: usize) -> Self {
        let keys = spec.keys.positions(args).len();
        let exceeds = |keys_max, bytes_max| keys > 1 && (keys > keys_max || bytes > bytes_max);
        match spec.run {
            Run::Split { .. } if exceeds(KEYS_MAX, BYTES_MAX) => Self::Large,
            Run::Split { .. } => Self::Small,
            _ if exceeds(KEYS_OF_ONE_MAX, BYTES_OF_ONE_MAX) => Self::TooLarge,
            _ => Self::Small,
        }
    }
}

/// The error for [`Size::TooLarge`].
pub(super) fn too_large(spec: &Spec) -> Error {
    Error::Other(format!(
        "ERR {} takes at most {KEYS_OF_ONE_MAX} keys and {BYTES_OF_ONE_MAX} bytes at once",
        spec.name.to_ascii_uppercase()
    ))
}

/// Runs a command in stretches.
pub(super) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let split = SplitRequest { head: command.head, args: command.args.as_args(), deadline: 0 };
        check_slot(shared, &split).await?;
        match command.head.spec.run {
            Run::Split { merge: MergePolicy::Values, .. } => {
                read(shared, split, command.place, out).await
            }
            _ => write(shared, split, out).await,
        }
    });
}

/// Runs a command with a single result for all keys.
async fn write(
    shared: &ConnectionState,
    mut split: SplitRequest<'_>,
    out: &mut BytesMut,
) -> Result<(), Error> {
    let (keys, mut next) = (split.keys(), 0);
    let mut total = MergedReply::new(&split.head.spec.run, 0..0);
    let mut pause = TimeSlice::new();
    while next < keys {
        let stretch = stretch_from(next, keys.min(next + KEYS_MAX), |key| split.key_bytes(key));
        next = stretch.end;
        split.renew_deadline(shared);
        total.join(&split::run_parts(shared, &split, stretch).await?);
        pause.step().await;
    }
    total.write(&mut Reply::new(out, split.head.version));
    Ok(())
}

/// Runs a command that replies with a value for each key, and sends them as the client reads them. If the reply has
/// begun, a value that cannot be read is replaced by its error.
async fn read(
    shared: &ConnectionState,
    mut split: SplitRequest<'_>,
    place: ReplyIndex,
    out: &mut BytesMut,
) -> Result<(), Error> {
    let (keys, mut next, mut keys_max) = (split.keys(), 0, FIRST_KEYS);
    let (version, mut is_sent, mut failed) = (split.head.version, false, None);
    let mut pause = TimeSlice::new();
    Reply::new(out, version).array(keys);
    while next < keys {
        let stretch = stretch_from(next, keys.min(next + keys_max), |key| split.key_bytes(key));
        let (count, end) = (stretch.len(), stretch.end);
        split.renew_deadline(shared);
        let merged = match &failed {
            None => split::run_parts(shared, &split, stretch).await,
            Some(error) => Err(Error::clone(error)),
        };
        match merged {
            Ok(merged) => {
                let before = out.len();
                merged.write_rest(&mut Reply::new(out, version));
                let bytes_each = (out.len() - before) / count + 1;
                keys_max = (STRETCH_REPLY_BYTES / bytes_each).clamp(1, KEYS_MAX);
            }
            Err(error) if count > 1 && error == annulet_resp::reply_too_large() => {
                keys_max = count / 2;
                continue;
            }
            Err(error) if !is_sent => return Err(error),
            Err(error) => {
                (0..count).for_each(|_| Reply::new(out, version).error(&error));
                failed = Some(error);
            }
        }
        next = end;
        is_sent |= shared.send_part(place, out).await;
        pause.step().await;
    }
    Ok(())
}

/// Returns the next keys that fit under one lock, among those before `last`: at least one.
fn stretch_from(first: usize, last: usize, bytes_of: impl Fn(usize) -> usize) -> Range<usize> {
    let (mut end, mut bytes) = (first + 1, bytes_of(first));
    while end < last {
        bytes += bytes_of(end);
        if bytes > BYTES_MAX {
            break;
        }
        end += 1;
    }
    first..end
}

/// Checks for a cluster port that all keys are in one slot, and that this node owns it.
pub(super) async fn check_slot(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
) -> Result<(), Error> {
    if shared.mode != Mode::Cluster {
        return Ok(());
    }
    let mut pause = TimeSlice::new();
    let (slot, keys) = (split.slot(0), split.keys());
    for first in (0..keys).step_by(KEYS_MAX) {
        if (first..keys.min(first + KEYS_MAX)).any(|key| split.slot(key) != slot) {
            return Err(Error::CrossSlot);
        }
        pause.step().await;
    }
    match forward::address(shared, slot) {
        Some(address) => Err(Error::Moved { slot: slot.get(), address }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;

    #[test]
    fn a_stretch_ends_with_its_keys_or_its_bytes_and_has_one_key_at_least() {
        assert_eq!(stretch_from(0, 10, |_| 8), 0..10);
        assert_eq!(stretch_from(0, 10, |_| BYTES_MAX / 3), 0..3);
        assert_eq!(stretch_from(9, 10, |_| BYTES_MAX * 2), 9..10);
    }

    #[test]
    fn only_what_can_be_split_may_be_large() {
        let size = |name: &str, keys: usize, step: usize, bytes: usize| {
            let words = std::iter::once(name).chain(std::iter::repeat_n("x", keys * step));
            let args = OwnedArgs::from_iter(words);
            let spec = annulet_commands::resolve(args.as_args()).expect("a command");
            Size::of(spec, args.as_args(), bytes)
        };
        assert_eq!(size("MGET", KEYS_MAX, 1, 100), Size::Small);
        assert_eq!(size("MGET", KEYS_MAX + 1, 1, 100), Size::Large);
        assert_eq!(size("MSET", 2, 2, BYTES_MAX + 1), Size::Large);
        assert_eq!(size("MSET", 1, 2, 512 * BYTES_MAX), Size::Small, "one key is never split");
        assert_eq!(size("MSETNX", KEYS_OF_ONE_MAX, 2, 100), Size::Small);
        assert_eq!(size("MSETNX", KEYS_OF_ONE_MAX + 1, 2, 100), Size::TooLarge);
        assert_eq!(size("MSETNX", 1, 2, BYTES_OF_ONE_MAX * 2), Size::Small);
    }
}
