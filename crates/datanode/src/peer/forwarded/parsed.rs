//! Parses forwarded commands ahead of running them, so that the memory of their keys can be prefetched.

use std::cell::Cell;
use std::ops::Range;

use annulet_commands::COMMIT_STEP;
use annulet_commands::{CommandTable, Run, Spec, resolve_checked};
use annulet_resp::{Args, Batch, Progress, RequestParser};
use annulet_ring::Slot;
use annulet_store::{Db, KeyHash};

use crate::exec::call::{Slots, slots_of};
use crate::exec::run;
use crate::exec::step::Step;
use crate::node::Node;
use crate::peer::link::wire::LIMITS;
use crate::peer::link::wire::forward::FRAME_COMMANDS_MAX;

/// The parser is replaced after requests of more bytes, because it may have taken much memory for their arguments.
const REUSED_PARSER_BYTES_MAX: usize = 64 * 1024;

thread_local! {
    /// Each thread reuses these buffers, so that parsing does not allocate.
    static SPARE: Cell<Option<Box<ParsedCommands>>> = const { Cell::new(None) };
}

/// The parsed commands of one or more frames that another node has forwarded.
pub(super) struct ParsedCommands {
    parser: RequestParser,
    batch: Batch,
    commands: Vec<ParsedCommand>,
    /// The keys whose memory is prefetched.
    keys: Vec<(Slot, KeyHash)>,
}

/// One parsed command from a frame that another node has forwarded.
pub(super) struct ParsedCommand {
    pub(super) spec: &'static Spec,
    /// The slot of the command's first key.
    first_slot: Option<Slot>,
    /// The byte range of this command within the encoded commands of its frame.
    pub(super) bytes: Range<usize>,
    /// Whether a later command of the same frame may write to the slot of this command. If so, the reply is recorded even for a read,
    /// because a retry would see the later write.
    pub(super) precedes_write: bool,
}

/// The commands of one frame, ready to run.
pub(super) struct FrameCommands<'a> {
    parsed: &'a ParsedCommands,
    /// The positions of the frame's commands in `parsed`.
    positions: Range<usize>,
    /// The commands in RESP, one after the other.
    pub(super) requests: &'a [u8],
    /// The encoded ids by which retries are deduplicated.
    pub(super) ids: &'a [u8],
    /// The step as which the commands run, if any.
    pub(super) step: Option<&'a Step>,
}

impl ParsedCommands {
    /// Returns this thread's buffers, which are empty.
    pub(super) fn take() -> Box<Self> {
        SPARE.take().unwrap_or_else(|| {
            Box::new(Self {
                parser: RequestParser::new(LIMITS),
                batch: Batch::default(),
                commands: Vec::new(),
                keys: Vec::new(),
            })
        })
    }

    /// Empties the buffers, and keeps them for the next call of [`take`](Self::take).
    pub(super) fn put_back(mut self: Box<Self>) {
        self.batch.clear();
        self.commands.clear();
        self.keys.clear();
        SPARE.set(Some(self));
    }

    /// Returns the number of keys that [`prefetch`](Self::prefetch) would prefetch.
    pub(super) fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// Parses the commands of one frame, up to the first malformed one, and returns their positions. `has_ids` says whether the commands
    /// may be retried.
    pub(super) fn read(
        &mut self,
        node: &Node,
        db: Db,
        requests: &[u8],
        has_ids: bool,
    ) -> Range<usize> {
        let first = self.commands.len();
        let mut start = 0;
        while start < requests.len()
            && self.commands.len() - first < FRAME_COMMANDS_MAX
            && let Ok(Progress::Request { length, .. }) =
                self.batch.read(&mut self.parser, requests, start)
        {
            let args = self.batch.args(self.commands.len(), requests);
            let Some(spec) = resolve(args, db) else {
                self.batch.pop();
                break;
            };
            let first_key = self.keys.len();
            match spec.run {
                Run::Split { .. } => self.keys.extend(run::locate_keys(node, spec, db, args)),
                _ => self
                    .keys
                    .extend(spec.keys.first(args).map(|at| run::locate(node, db, args.at(at)))),
            }
            self.commands.push(ParsedCommand {
                spec,
                first_slot: self.keys.get(first_key).map(|(slot, _)| *slot),
                bytes: start..start + length,
                precedes_write: false,
            });
            start += length;
        }
        // A malformed command may have left the parser in the middle of a request.
        if start < requests.len() || start > REUSED_PARSER_BYTES_MAX {
            self.parser = RequestParser::new(LIMITS);
        }
        if has_ids && self.commands.len() - first > 1 {
            mark_commands_before_writes(&mut self.commands[first..], db);
        }
        first..self.commands.len()
    }

    /// Prefetches the keys of all commands into the processor's cache.
    pub(super) fn prefetch(&self, node: &Node) {
        run::prefetch(node, self.keys.iter().copied());
    }

    /// Returns the commands of one frame. `positions` is what [`read`](Self::read) has returned for the same `requests`.
    pub(super) fn frame<'a>(
        &'a self,
        positions: Range<usize>,
        requests: &'a [u8],
        ids: &'a [u8],
        step: Option<&'a Step>,
    ) -> FrameCommands<'a> {
        FrameCommands { parsed: self, positions, requests, ids, step }
    }
}

impl FrameCommands<'_> {
    /// Returns the tick for the answer, after the commands have run. It rises after writes, so that the sender's next read on several
    /// nodes does not count them as concurrent, and after such a read, so that its repetition can succeed.
    #[inline]
    pub(super) fn next_tick(&self, node: &Node) -> u64 {
        let stamps = node.slots.keyspace().stamps();
        match stamps.tick() {
            0 if self.step.is_none() => 0,
            tick if self.step.is_none() && self.ids.is_empty() => tick,
            _ => stamps.advance(),
        }
    }

    /// Returns each command with its arguments, in order.
    #[inline]
    pub(super) fn iter(&self) -> impl Iterator<Item = (&ParsedCommand, Args<'_>)> {
        let ParsedCommands { commands, batch, .. } = self.parsed;
        self.positions.clone().map(move |at| (&commands[at], batch.args(at, self.requests)))
    }
}

impl ParsedCommand {
    /// Returns the slots of the command's keys. For a command with a single key, it reuses the slot that parsing has computed.
    #[inline(always)]
    pub(super) fn slots(&self, db: Db, args: Args<'_>) -> Slots {
        match self.first_slot {
            Some(slot) if self.spec.keys.is_single() => Slots::from([slot]),
            _ => slots_of(self.spec, db, args),
        }
    }
}

/// Marks each command of a frame that is followed by a write to the same slot.
///
/// The reply of a marked read is recorded for retries, because running the read again would show the later write. Slots with the same low
/// bits are treated as one slot. At worst, a reply is then recorded needlessly.
///
/// Only the first slot of each command matters, because a command with several slots is alone in its frame.
fn mark_commands_before_writes(commands: &mut [ParsedCommand], db: Db) {
    let mut written = [0_u64; 16];
    for command in commands.iter_mut().rev() {
        let slot = command.first_slot.or(db.slot()).map_or(0, Slot::index);
        let word = &mut written[slot / 64 % 16];
        let bit = slot % 64;
        command.precedes_write = *word >> bit & 1 == 1;
        *word |= u64::from(command.spec.is_write()) << bit;
    }
}

/// Looks up the command that these arguments name. Returns `None` if it is unknown, or if nodes never forward it.
#[inline]
pub(super) fn resolve(args: Args<'_>, db: Db) -> Option<&'static Spec> {
    let spec = resolve_checked(&CommandTable, args).ok()?;
    let has_slots =
        db.is_unsharded() || spec.keys.first(args).is_some() || std::ptr::eq(spec, &COMMIT_STEP);
    (spec.runs_on_locked_slots(db) && has_slots).then_some(spec)
}
