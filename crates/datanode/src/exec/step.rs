//! The steps in which a request with keys in several slots runs, and their encoding. [`annulet_cluster::transaction`] has the rules.
//!
//! ```text
//! read    = 0 since reply-bytes-max
//! await   = 1 arrival
//! prepare = 2 attempt reply-bytes-max workspaces
//! decide  = 3 attempt reply-bytes-max workspaces participants
//! finish  = (4 | 5 | 6) attempt slots       ASK, APPLY and RELEASE
//! execute = 7 attempt reply-bytes-max workspaces mode time lead-ms       both are 0 without a fixed time
//! ```
//!
//! The numbers are LEB128. A list of slots is a length in bytes, and two bytes for each slot in ascending order.

use annulet_commands::CallMode;
use annulet_resp::Error;
use annulet_ring::Slot;
use annulet_store::varint::{ByteReader, put_number};
use annulet_store::{CommitAttempt, UnixMillis};

/// The first word of the error that stands for a [`StepRefusal`].
const REFUSAL_CODE: &str = "STEP";

/// The modes of EXECUTE, in the order of their numbers.
const MODES: [CallMode; 5] = [
    CallMode::Read,
    CallMode::Probe,
    CallMode::Committed,
    CallMode::Write { ignores_oom: false },
    CallMode::Write { ignores_oom: true },
];

/// What a command does as a part of a request with keys in several slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Step {
    /// Runs a read, unless one of its keys is locked, or has changed since the owner's tick reached `since`. With the highest
    /// `since` it checks nothing, and waits for locks like a plain command.
    Read { since: u64, reply_bytes_max: u64 },
    /// Waits until the command could run as PREPARE, and does not run it.
    Await { arrival: u64 },
    /// Locks the keys of the command, and runs it in the attempt's workspaces. Those of the slots in `workspaces` must exist already.
    Execute {
        attempt: CommitAttempt,
        reply_bytes_max: u64,
        workspaces: Vec<Slot>,
        mode: CallMode,
        time: Option<FixedTime>,
    },
    /// Runs the command on trial, and stores an intent in each of its slots. An interactive transaction has `workspaces` in place of a command.
    Prepare { attempt: CommitAttempt, reply_bytes_max: u64, workspaces: Vec<Slot> },
    /// Runs the command or applies the `workspaces`, and stores the decision in the anchor.
    Decide {
        attempt: CommitAttempt,
        reply_bytes_max: u64,
        workspaces: Vec<Slot>,
        participants: Vec<Slot>,
    },
    /// Works on the records that an attempt has in `slots`. The command is only a placeholder.
    Finish { action: FinishAction, attempt: CommitAttempt, slots: Vec<Slot> },
}

/// A time in the near future at which all commands of an attempt see their keys. The attempt waits for it before it commits (R41).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FixedTime {
    pub(crate) at: UnixMillis,
    /// For how many more milliseconds the coordinator waits.
    pub(crate) lead_ms: u64,
}

impl FixedTime {
    /// Returns the time for an owner whose clock shows `now`. If the coordinator's clock is wrong, that is still a time which the owner's
    /// clock reaches before the commit.
    pub(super) fn for_owner(self, now: UnixMillis) -> UnixMillis {
        self.at.clamp(now, UnixMillis(now.0.saturating_add(self.lead_ms)))
    }
}

/// The steps that nothing may refuse, because they end the locks of an attempt (R35).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FinishAction {
    Ask = 4,
    Apply = 5,
    Release = 6,
}

/// Why a step has not run, and has had no effect. It travels as an error reply, which no client gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepRefusal {
    /// A key of a read has changed, or is locked.
    Changed,
    /// An older request holds or awaits a key in this slot.
    Conflict(Slot),
    /// The attempt can no longer be decided, or has lost a workspace.
    Denied,
    /// A key or a field that the attempt has seen has expired since.
    Expired,
    /// DECIDE has named several slots that have change records.
    NeedsIntents,
    /// The reply would have this many bytes, which exceeds the limit of the step.
    TooLarge(u64),
}

/// The payload of a decision.
pub(crate) struct Decision {
    pub(crate) participants: Vec<Slot>,
    /// The reply to DECIDE. It is empty if it was too long to store.
    pub(crate) reply: Vec<u8>,
}

/// Returns the [arrival](CommitAttempt::arrival) of a request. `number` tells requests of the same microsecond apart.
pub(crate) fn arrival_at(unix_micros: u64, number: u64) -> u64 {
    (unix_micros << 10) | (number % 1024)
}

fn put_slots(out: &mut Vec<u8>, slots: &[Slot]) {
    put_number(out, 2 * slots.len() as u64);
    out.extend(slots.iter().flat_map(|slot| slot.get().to_le_bytes()));
}

/// Appends what EXECUTE, PREPARE and DECIDE have in common.
fn put_head(
    out: &mut Vec<u8>,
    kind: u8,
    attempt: &CommitAttempt,
    reply_bytes_max: u64,
    workspaces: &[Slot],
) {
    out.push(kind);
    attempt.encode(out);
    put_number(out, reply_bytes_max);
    put_slots(out, workspaces);
}

fn read_slots(reader: &mut ByteReader<'_>) -> Option<Vec<Slot>> {
    let (numbers, []) = reader.bytes()?.as_chunks() else { return None };
    let slots = numbers.iter().map(|it| Slot::new(u16::from_le_bytes(*it)));
    slots.collect::<Option<Vec<_>>>().filter(|slots| slots.is_sorted_by(|a, b| a < b))
}

impl Step {
    /// Returns the slots of a step whose command has no keys.
    pub(crate) fn slots(&self) -> Option<&[Slot]> {
        match self {
            Self::Finish { slots, .. } => Some(slots),
            Self::Prepare { workspaces, .. } | Self::Decide { workspaces, .. } => {
                Some(&workspaces[..]).filter(|it| !it.is_empty())
            }
            Self::Read { .. } | Self::Await { .. } | Self::Execute { .. } => None,
        }
    }

    /// Returns whether the step's transaction may hold locks at other nodes, so that it must not wait for long.
    pub(crate) fn holds_locks(&self) -> bool {
        matches!(self, Self::Execute { .. } | Self::Prepare { .. } | Self::Decide { .. })
    }

    /// Returns whether the step uses the workspaces of an interactive transaction.
    pub(super) fn is_interactive(&self) -> bool {
        match self {
            Self::Execute { .. } => true,
            Self::Prepare { workspaces, .. } | Self::Decide { workspaces, .. } => {
                !workspaces.is_empty()
            }
            Self::Read { .. } | Self::Await { .. } | Self::Finish { .. } => false,
        }
    }

    /// Refuses a reply of `bytes` if it exceeds the limit of the step.
    pub(super) fn check_reply(&self, bytes: usize) -> Result<(), Error> {
        match *self {
            Self::Read { reply_bytes_max, .. }
            | Self::Execute { reply_bytes_max, .. }
            | Self::Prepare { reply_bytes_max, .. }
            | Self::Decide { reply_bytes_max, .. }
                if bytes as u64 > reply_bytes_max =>
            {
                Err(StepRefusal::TooLarge(bytes as u64).into())
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        match self {
            Self::Read { since, reply_bytes_max } => {
                [0, *since, *reply_bytes_max].into_iter().for_each(|it| put_number(&mut out, it));
            }
            Self::Await { arrival } => {
                [1, *arrival].into_iter().for_each(|it| put_number(&mut out, it));
            }
            Self::Prepare { attempt, reply_bytes_max, workspaces } => {
                put_head(&mut out, 2, attempt, *reply_bytes_max, workspaces);
            }
            Self::Decide { attempt, reply_bytes_max, workspaces, participants } => {
                put_head(&mut out, 3, attempt, *reply_bytes_max, workspaces);
                put_slots(&mut out, participants);
            }
            Self::Execute { attempt, reply_bytes_max, workspaces, mode, time } => {
                put_head(&mut out, 7, attempt, *reply_bytes_max, workspaces);
                out.extend(MODES.iter().position(|it| it == mode).map(|it| it as u8));
                let numbers = time.map_or([0, 0], |it| [it.at.0, it.lead_ms]);
                numbers.into_iter().for_each(|it| put_number(&mut out, it));
            }
            Self::Finish { action, attempt, slots } => {
                out.push(*action as u8);
                attempt.encode(&mut out);
                put_slots(&mut out, slots);
            }
        }
        out
    }

    /// Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let reader = &mut ByteReader(bytes);
        let step = match reader.number()? {
            0 => Self::Read { since: reader.number()?, reply_bytes_max: reader.number()? },
            1 => Self::Await { arrival: reader.number()? },
            kind @ (2 | 3 | 7) => {
                let attempt = CommitAttempt::decode(reader)?;
                let reply_bytes_max = reader.number()?;
                let workspaces = read_slots(reader)?;
                match kind {
                    2 => Self::Prepare { attempt, reply_bytes_max, workspaces },
                    3 => Self::Decide {
                        attempt,
                        reply_bytes_max,
                        workspaces,
                        participants: read_slots(reader)?,
                    },
                    _ => Self::Execute {
                        attempt,
                        reply_bytes_max,
                        workspaces,
                        mode: *MODES.get(reader.number()? as usize)?,
                        time: Some(FixedTime {
                            at: UnixMillis(reader.number()?),
                            lead_ms: reader.number()?,
                        })
                        .filter(|it| it.at.0 > 0),
                    },
                }
            }
            kind => Self::Finish {
                action: [FinishAction::Ask, FinishAction::Apply, FinishAction::Release]
                    .into_iter()
                    .find(|it| *it as u64 == kind)?,
                attempt: CommitAttempt::decode(reader)?,
                slots: read_slots(reader)?,
            },
        };
        reader.0.is_empty().then_some(step)
    }
}

impl From<StepRefusal> for Error {
    fn from(refusal: StepRefusal) -> Self {
        let (name, number) = match refusal {
            StepRefusal::Changed => ("changed", 0),
            StepRefusal::Conflict(slot) => ("conflict", slot.get().into()),
            StepRefusal::Denied => ("denied", 0),
            StepRefusal::Expired => ("expired", 0),
            StepRefusal::NeedsIntents => ("intents", 0),
            StepRefusal::TooLarge(bytes) => ("large", bytes),
        };
        Self::Other(format!("{REFUSAL_CODE} {name} {number}"))
    }
}

impl StepRefusal {
    /// Returns whether an encoded reply is a refusal.
    pub(crate) fn is_reply(reply: &[u8]) -> bool {
        reply.strip_prefix(b"-").is_some_and(|it| it.starts_with(REFUSAL_CODE.as_bytes()))
    }

    /// Returns the refusal for which an error stands, if any.
    pub(crate) fn of(error: &Error) -> Option<Self> {
        let Error::Other(text) = error else { return None };
        let (name, number) = text.strip_prefix(REFUSAL_CODE)?.trim_start().split_once(' ')?;
        match name {
            "changed" => Some(Self::Changed),
            "conflict" => Slot::new(number.parse().ok()?).map(Self::Conflict),
            "denied" => Some(Self::Denied),
            "expired" => Some(Self::Expired),
            "intents" => Some(Self::NeedsIntents),
            "large" => number.parse().ok().map(Self::TooLarge),
            _ => None,
        }
    }
}

impl Decision {
    pub(super) fn encode(participants: &[Slot], reply: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(3 + 2 * participants.len() + reply.len());
        put_slots(&mut out, participants);
        out.extend_from_slice(reply);
        out
    }

    /// Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = ByteReader(bytes);
        Some(Self { participants: read_slots(&mut reader)?, reply: reader.0.to_vec() })
    }
}

#[cfg(test)]
mod tests {
    use annulet_store::TransactionId;

    use super::*;

    #[test]
    fn steps_and_refusals_are_read_as_they_were_written() {
        let anchor = Slot::new(7).unwrap();
        let id = TransactionId { origin: u64::MAX, number: 300 };
        let attempt = CommitAttempt {
            id,
            topology: 9,
            arrival: 1 << 60,
            anchor,
            patience_ms: 1200,
            is_move: false,
        };
        let slots = vec![Slot::FIRST, anchor];
        let mut all = Vec::new();
        for step in [
            Step::Read { since: 5, reply_bytes_max: u64::MAX },
            Step::Await { arrival: 1 << 60 },
            Step::Execute {
                attempt,
                reply_bytes_max: 9,
                workspaces: vec![anchor],
                mode: CallMode::Write { ignores_oom: true },
                time: Some(FixedTime { at: UnixMillis(100), lead_ms: 5 }),
            },
            Step::Prepare { attempt, reply_bytes_max: 4096, workspaces: Vec::new() },
            Step::Decide {
                attempt,
                reply_bytes_max: 1,
                workspaces: vec![anchor],
                participants: slots.clone(),
            },
            Step::Finish { action: FinishAction::Release, attempt, slots },
        ] {
            let bytes = step.encode();
            assert!((0..bytes.len()).all(|end| Step::decode(&bytes[..end]).is_none()));
            assert_eq!(Step::decode(&bytes), Some(step));
            all.extend(bytes);
        }
        crate::tests::recorded_frames::assert_recorded("steps of FWD", &all);
        let slots = vec![anchor, anchor];
        let unordered = Step::Finish { action: FinishAction::Apply, attempt, slots };
        assert_eq!(Step::decode(&unordered.encode()), None, "a slot would be locked twice");
        for refusal in
            [StepRefusal::Changed, StepRefusal::Conflict(anchor), StepRefusal::TooLarge(9)]
        {
            assert_eq!(StepRefusal::of(&refusal.into()), Some(refusal));
        }
    }
}
