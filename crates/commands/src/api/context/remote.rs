//! Lets an *interactive transaction* use keys that are not in locked slots.
//!
//! Such a transaction runs on the node of its client, with a context that has no slots. It sends its commands to the owners of their keys,
//! and waits for the replies. The owners lock those keys, and keep the writes in workspaces until the commit.

use annulet_resp::encoded::first_line;
use annulet_resp::{Args, Error, OwnedArgs, Version, write_request};
use annulet_scripting::while_suspended;
use annulet_store::Db;
use bytes::{BufMut, BytesMut};

use super::Context;
use crate::api::spec::{Outcome, Spec};
use crate::api::transaction::{CONTINUATION, abort_reason};

/// One request has at most this many calls, so that no owner has to offload it.
const CALLS_PER_REQUEST_MAX: usize = 1024;

/// The memory of a written key at the coordinator besides its name, in bytes.
const WRITTEN_KEY_BYTES: usize = 64;

/// How commands use the workspaces of their transaction. In every mode they lock their keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CallMode {
    /// The commands only read.
    #[default]
    Read,
    /// The commands leave no trace: their writes, events and statistics are dropped.
    Probe,
    /// Like `Probe`, but the commands do not see the writes of their transaction.
    Committed,
    /// The writes become part of the transaction.
    Write {
        /// Whether a full node runs them too.
        ignores_oom: bool,
    },
}

/// What an interactive transaction asks of the cluster.
pub struct OwnerRequest {
    /// The database of the keys.
    pub db: Db,
    /// The protocol version of the replies.
    pub version: Version,
    /// `None` for a command that reads the whole database, such as SCAN. It sees no workspace and takes no lock.
    pub mode: Option<CallMode>,
    /// With a mode, the arguments of [`EXEC_PARTS`](crate::EXEC_PARTS) or [`READ_PARTS`](crate::READ_PARTS). Otherwise the command,
    /// or nothing for a transaction that is about to show its time.
    pub args: OwnedArgs,
}

/// The encoded reply to each command of an [`OwnerRequest`]. There is none if a watched key has changed.
pub type OwnerAnswer = Result<Vec<Vec<u8>>, Error>;

/// Commands that each stay within one slot, and that do not depend on each other's replies. Those of one slot run in their order.
pub(crate) struct OwnerCalls {
    pub(crate) db: Db,
    pub(crate) version: Version,
    mode: CallMode,
    requests: Vec<OwnedArgs>,
    len: usize,
}

impl OwnerCalls {
    /// The mode of writes. The context decides whether a full node runs them.
    pub(crate) const WRITE: CallMode = CallMode::Write { ignores_oom: false };

    /// Creates an empty list of commands for the selected database, whose replies are in RESP2.
    pub(crate) fn new(cx: &Context<'_>, mode: CallMode) -> Self {
        Self { db: cx.db, version: Version::Resp2, mode, requests: Vec::new(), len: 0 }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Adds a command, which goes to the slot of `key`.
    pub(crate) fn add<'w>(
        &mut self,
        key: &[u8],
        words: impl IntoIterator<Item = &'w [u8], IntoIter: ExactSizeIterator>,
    ) {
        let mut part = BytesMut::with_capacity(128);
        // The statistics count the command at the coordinator.
        part.put_u8(CONTINUATION);
        write_request(&mut part, words);
        self.add_part(key, &part);
    }

    /// Adds a command whose first argument is its only key.
    pub(crate) fn with(mut self, words: &[&[u8]]) -> Self {
        self.add(words[1], words.iter().copied());
        self
    }

    /// Adds an encoded [`TransactionPart`](crate::TransactionPart).
    pub(crate) fn add_part(&mut self, key: &[u8], part: &[u8]) {
        if self.len.is_multiple_of(CALLS_PER_REQUEST_MAX) {
            let mut request = OwnedArgs::with_capacity(3, 8 + key.len() + part.len());
            request.push(if self.mode == CallMode::Read { b"*read" } else { b"*exec" });
            self.requests.push(request);
        }
        self.len += 1;
        let request = self.requests.last_mut().expect("a request was added for the first part");
        request.push(key);
        request.push(part);
    }
}

/// Returns an encoded reply, or the error that it is.
pub(crate) fn successful(reply: &[u8]) -> Result<&[u8], Error> {
    match reply.strip_prefix(b"-").and_then(first_line) {
        Some((line, _)) => Err(Error::Other(String::from_utf8_lossy(line).into_owned())),
        None => Ok(reply),
    }
}

impl Context<'_> {
    /// Runs commands at the owners of their keys, and returns their encoded replies, which may be errors. Some replies are missing if a
    /// watched key has changed.
    ///
    /// # Errors
    /// The reason why the transaction is rolled back, or `-OOM` for the first write of a script.
    pub(crate) fn call_owners(&mut self, calls: OwnerCalls) -> OwnerAnswer {
        let OwnerCalls { db, version, mut mode, requests, len } = calls;
        let mut replies = Vec::new();
        for args in requests {
            let nested = self.nested()?;
            nested.check()?;
            if let CallMode::Write { ignores_oom } = &mut mode {
                *ignores_oom = nested.ignores_oom;
            }
            let request = OwnerRequest { db, version, mode: Some(mode), args };
            match while_suspended(|| nested.supervisor.call_owners(request)) {
                Ok(mut answer) => replies.append(&mut answer),
                Err(error) => {
                    let reason = abort_reason(error.clone());
                    let is_first = len == 1 && !nested.progress.has_written;
                    let is_catchable = ["OOM", "NOREPLICAS"].contains(&&*reason.code())
                        && reason != error
                        && nested.progress.is_in_script;
                    return Err(if is_first && is_catchable {
                        reason
                    } else {
                        nested.abort(error)
                    });
                }
            }
            nested.progress.has_written |= matches!(mode, CallMode::Write { .. });
        }
        Ok(replies)
    }

    /// Runs a known number of commands like [`call_owners`](Self::call_owners).
    pub(crate) fn call_each<const N: usize>(
        &mut self,
        calls: OwnerCalls,
    ) -> Result<[Vec<u8>; N], Error> {
        Ok(self.call_owners(calls)?.try_into().expect("each command has one reply"))
    }

    /// Runs writes that belong together like [`call_owners`](Self::call_owners). If one fails, the transaction is rolled back.
    pub(crate) fn write_all(&mut self, calls: OwnerCalls) -> OwnerAnswer {
        let replies = self.call_owners(calls)?;
        match replies.iter().find_map(|reply| successful(reply).err()) {
            Some(error) => Err(self.nested()?.abort(error)),
            None => Ok(replies),
        }
    }

    /// Runs a command such as SCAN on all slots, and returns its reply in RESP2. It does not see the writes of the transaction.
    pub(crate) fn read_all_slots(&mut self, args: OwnedArgs) -> Result<Vec<u8>, Error> {
        let request = OwnerRequest { db: self.db, version: Version::Resp2, mode: None, args };
        let nested = self.nested()?;
        nested.check()?;
        let answer = while_suspended(|| nested.supervisor.call_owners(request));
        Ok(answer.map_err(|error| nested.abort(error))?.pop().unwrap_or_default())
    }

    /// Makes sure that an interactive transaction sees all keys at [its own time](Self::now). It may have to begin again for that.
    pub(crate) fn fix_time(&mut self) -> Outcome {
        if self.nested()?.supervisor.is_interactive() {
            self.read_all_slots(OwnedArgs::default())?;
        }
        Ok(())
    }

    /// Notes the keys of a command of an interactive transaction, if it may change them.
    pub(crate) fn note_written(&mut self, spec: &Spec, args: Args<'_>) -> Outcome {
        let mut keys = spec.keys.positions(args).filter(|_| spec.is_write());
        keys.try_for_each(|at| self.note_written_key(args.at(at)))
    }

    pub(crate) fn note_written_key(&mut self, key: &[u8]) -> Outcome {
        let nested = self.nested()?;
        if nested.written_keys.insert(key.to_vec()) {
            nested.progress.grown_bytes += (WRITTEN_KEY_BYTES + key.len()) as i64;
        }
        Ok(())
    }

    /// Declares that a command copies values of this many bytes between slots.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`], or the error for values above the limit.
    pub(crate) fn budget_fetch(&mut self, bytes: usize) -> Outcome {
        let bytes_max = self.nested()?.supervisor.fetched_bytes_max();
        if bytes > bytes_max {
            return Err(Error::Restriction(format!(
                "ERR the command would fetch more than {bytes_max} bytes of values from other slots, and did not run. Use fewer or smaller keys, keep them in one database with one {{hash tag}}, or give the node more memory for buffers"
            )));
        }
        // Each byte is copied several times on its way.
        self.budget(super::Cost::Bytes(8 * bytes))
    }
}
