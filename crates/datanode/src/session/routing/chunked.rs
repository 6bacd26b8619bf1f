//! Runs a large command on several slots, such as an MGET of many keys, while the connection's later requests wait.
//!
//! Up to [`ATOMIC_KEYS_MAX`] keys and [`ATOMIC_BYTES_MAX`] bytes, the command is atomic like any other. Beyond that it runs as a series of
//! chunks, each of which is atomic. Its own connection never sees it half done, but other clients may.

use std::ops::Range;
use std::rc::Rc;

use annulet_commands::{MergePolicy, Mode, Run, load_too_large};
use annulet_net::LogRateLimiter;
use annulet_resp::{Error, Reply, reply_too_large};
use annulet_ring::Slot;
use bytes::BytesMut;

use super::merge::MergedReply;
use super::split::SplitRequest;
use super::{forward, split};
use crate::exec::step::StepRefusal;
use crate::session::barrier;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::request::Request;
use crate::session::connection::state::ConnectionState;
use crate::util::time_slice::TimeSlice;

/// A command with more keys is not atomic. It would lock the keys of nearly all slots, for longer than other clients should wait.
const ATOMIC_KEYS_MAX: usize = 10_000;

/// A command is not atomic if its request, or the reply of one owner, has more bytes.
const ATOMIC_BYTES_MAX: usize = 8 * 1024 * 1024;

/// A command on several slots with more keys is large. This is also the largest number of keys in a chunk.
pub(crate) const KEYS_MAX: usize = 512;
/// A command on several slots with more bytes is large. This is also the size of a chunk, unless that has only one key.
pub(crate) const BYTES_MAX: usize = 1024 * 1024;
/// The number of keys in the first chunk of a large read, such as an MGET, that runs in chunks. It is small because the lengths of the
/// values are not known yet.
const FIRST_KEYS: usize = 64;
/// The target size of the reply to one chunk of a large read, such as an MGET, in bytes. The number of keys per chunk is adjusted to
/// it.
const CHUNK_REPLY_BYTES: usize = 1024 * 1024;
/// Up to this many bytes of the reply to a large read, such as an MGET, are buffered before any of the reply is sent. Until then, a
/// failure can still replace the whole reply by an error.
const BUFFERED_REPLY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// A large read, such as an MGET, buffers at most 1/N of the limit for client buffers before it begins to send its reply. This
/// constant is N. Buffering more could get the client disconnected.
const BUFFERED_REPLY_SHARE: usize = 8;

/// Returns whether a multi-key request is large, and has its keys in several slots.
pub(crate) fn is_needed(request: Request<'_>) -> bool {
    let Request { spec, args, db, .. } = request;
    let mut slots = spec.keys.positions(args).map(|at| db.slot_of(args.at(at)));
    matches!(spec.run, Run::Split { .. })
        && (slots.len() > KEYS_MAX || request.length() > BYTES_MAX)
        && slots.next().is_some_and(|first| slots.any(|slot| slot != first))
}

/// Runs a large multi-key command in chunks of keys, as a barrier. The connection's later requests wait until it has ended,
/// so that they never see the command half done.
pub(crate) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        let split = SplitRequest { head: command.head, args: command.args.as_args() };
        check_slot(shared, &split).await?;
        let bytes: usize = split.args.iter().map(<[u8]>::len).sum();
        if split.keys() <= ATOMIC_KEYS_MAX && bytes <= ATOMIC_BYTES_MAX {
            let buffered_max = shared.node.clients.buffer_bytes_max() / BUFFERED_REPLY_SHARE;
            let reply_bytes_max = ATOMIC_BYTES_MAX.min(buffered_max) as u64;
            match split::run_parts(shared, &split, &command.report, reply_bytes_max).await {
                Err(error) if is_too_large(&error) => {}
                merged => {
                    return merged.map(|it| it.write(&mut Reply::new(out, split.head.version)));
                }
            }
        }
        match command.head.spec.run {
            Run::Split { merge: MergePolicy::Values, .. } => {
                read(shared, split, command, out).await
            }
            _ => write(shared, split, command, out).await,
        }
    });
}

fn is_too_large(error: &Error) -> bool {
    [reply_too_large(), load_too_large()].contains(error)
        || matches!(StepRefusal::of(error), Some(StepRefusal::TooLarge(_)))
}

/// Runs a command for a range of its keys.
async fn run_chunk(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
    chunk: Range<usize>,
    command: &BarrierCommand,
) -> Result<MergedReply, Error> {
    let args = split.part(&chunk.collect::<Vec<_>>());
    let chunk = SplitRequest { head: split.head, args: args.as_args() };
    split::run_parts(shared, &chunk, &command.report, u64::MAX).await
}

/// Runs a large command that has one result for all of its keys, such as MSET or DEL, on one chunk of keys after another.
async fn write(
    shared: &ConnectionState,
    split: SplitRequest<'_>,
    command: &BarrierCommand,
    out: &mut BytesMut,
) -> Result<(), Error> {
    let keys = split.keys();
    let mut next = 0;
    let mut total = MergedReply::new(&split.head.spec.run, 0);
    let mut pause = TimeSlice::new();
    while next < keys {
        let chunk = chunk_from(next, keys.min(next + KEYS_MAX), |key| split.key_bytes(key));
        let merged = run_chunk(shared, &split, chunk.clone(), command).await;
        total.join(&merged.map_err(|error| match next > 0 && split.head.spec.is_write() {
            // The error alone would say that nothing has changed.
            true => Error::Indeterminate {
                reason: format!(
                    "The command ran for {next} of its {keys} keys; for the others: {error}"
                ),
            },
            false => error,
        })?);
        next = chunk.end;
        pause.step().await;
    }
    total.write(&mut Reply::new(out, split.head.version));
    Ok(())
}

/// Runs a large command that returns a value for each key, such as MGET, on one chunk of keys after another. The values are sent as
/// fast as the client reads them.
///
/// If a chunk fails after a part of the reply was sent, the connection is closed. Clients would mistake an error inside the array for
/// a value.
async fn read(
    shared: &ConnectionState,
    split: SplitRequest<'_>,
    command: &BarrierCommand,
    out: &mut BytesMut,
) -> Result<(), Error> {
    let keys = split.keys();
    let mut next = 0;
    let mut keys_max = FIRST_KEYS;
    let version = split.head.version;
    let mut is_sent = false;
    let mut pause = TimeSlice::new();
    Reply::new(out, version).array(keys);
    while next < keys {
        let chunk = chunk_from(next, keys.min(next + keys_max), |key| split.key_bytes(key));
        let count = chunk.len();
        let end = chunk.end;
        match run_chunk(shared, &split, chunk, command).await {
            Ok(merged) => {
                let before = out.len();
                merged.write_rest(&mut Reply::new(out, version));
                let bytes_each = (out.len() - before) / count + 1;
                keys_max = (CHUNK_REPLY_BYTES / bytes_each).clamp(1, KEYS_MAX);
            }
            Err(error) if count > 1 && is_too_large(&error) => {
                keys_max = count / 2;
                continue;
            }
            Err(error) if !is_sent => return Err(error),
            Err(error) => {
                static LOG: LogRateLimiter = LogRateLimiter::new();
                let client = shared.client_id;
                let command = split.head.spec.name;
                LOG.log(|others| tracing::warn!(client, command, %error, others, "closing a client: a command failed after its reply had begun. Fix the error, or read fewer keys at once to get it as a reply"));
                shared.node.stats.errors.add(&error.code(), 1);
                shared.abort_reply().await;
            }
        }
        next = end;
        let clients = &shared.node.clients;
        let buffered_max =
            BUFFERED_REPLY_BYTES_MAX.min(clients.buffer_bytes_max() / BUFFERED_REPLY_SHARE);
        let must_send = is_sent || out.len() > buffered_max || clients.is_memory_short();
        // Bytes that are sent count as unread replies instead.
        let buffered_bytes = if must_send { 0 } else { out.capacity() };
        shared.set_barrier_bytes(command.args.memory_bytes() + buffered_bytes);
        if must_send && shared.send_part(command.reply_index, out).await {
            // A kept buffer would count towards no limit, and the first part may be much larger than the later ones.
            (*out, is_sent) = (BytesMut::new(), true);
        }
        pause.step().await;
    }
    Ok(())
}

/// Returns the range of key indices for the next chunk of a large command. The range begins at `first`, and ends at `last` at the
/// latest. Its arguments take at most [`BYTES_MAX`] bytes, unless it has only one key.
fn chunk_from(first: usize, last: usize, bytes_of: impl Fn(usize) -> usize) -> Range<usize> {
    let mut end = first + 1;
    let mut bytes = bytes_of(first);
    while end < last {
        bytes += bytes_of(end);
        if bytes > BYTES_MAX {
            break;
        }
        end += 1;
    }
    first..end
}

/// Checks the keys of a client that uses the Redis Cluster protocol. Returns `-CROSSSLOT` if the keys are in several slots, and
/// `-MOVED` if another node owns their slot. For all other clients, any keys are accepted.
pub(crate) async fn check_slot(
    shared: &ConnectionState,
    split: &SplitRequest<'_>,
) -> Result<(), Error> {
    if shared.mode != Mode::Cluster {
        return Ok(());
    }
    let mut pause = TimeSlice::new();
    let db = split.head.db;
    let hash_slot = |key| db.without_group().slot_of(split.key(key));
    let keys = split.keys();
    let slot = hash_slot(0);
    let mut redirects = true;
    for first in (0..keys).step_by(KEYS_MAX) {
        let mut chunk = first..keys.min(first + KEYS_MAX);
        redirects &= chunk.clone().all(|key| shared.redirects(db, split.slot(key)));
        if chunk.any(|key| hash_slot(key) != slot) {
            return Err(Error::CrossSlot);
        }
        pause.step().await;
    }
    match forward::address(shared, split.slot(0)).filter(|_| redirects) {
        // The client routes by the hash slot of the key, also in an unsharded database.
        Some(address) => Err(Error::Moved { slot: Slot::of_key(split.key(0)).get(), address }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_ends_with_its_keys_or_its_bytes_and_has_one_key_at_least() {
        assert_eq!(chunk_from(0, 10, |_| 8), 0..10);
        assert_eq!(chunk_from(0, 10, |_| BYTES_MAX / 3), 0..3);
        assert_eq!(chunk_from(9, 10, |_| BYTES_MAX * 2), 9..10);
    }
}
