//! The latest refused requests of a node's clients, for ACL LOG.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::{Denial, DenialReason, OBJECT_BYTES_MAX};
use crate::api::server::ClientSnapshot;

/// A denial is added to an equal one among this many latest entries, if that is at most [`GROUPING_MS`] old.
const GROUPING_ENTRIES: usize = 10;
const GROUPING_MS: u64 = 60_000;

/// How a refused command was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DenialContext {
    /// By the client itself.
    TopLevel,
    /// After MULTI.
    Transaction,
    /// By a script.
    Script,
}

/// The ACL log of a node. All workers share it.
#[derive(Debug, Default)]
pub struct AclLog(Mutex<AclLogState>);

#[derive(Debug, Default)]
pub(crate) struct AclLogState {
    /// Latest first.
    pub(crate) entries: VecDeque<AclLogEntry>,
    len_max: usize,
    next_id: u64,
    totals: [u64; DenialReason::ALL.len()],
}

#[derive(Debug)]
pub(crate) struct AclLogEntry {
    pub(crate) id: u64,
    pub(crate) count: u64,
    pub(crate) denial: Denial,
    pub(crate) context: DenialContext,
    pub(crate) user: Vec<u8>,
    /// The client of the latest denial.
    pub(crate) client: ClientSnapshot,
    /// In Unix milliseconds.
    pub(crate) created_ms: u64,
    pub(crate) updated_ms: u64,
}

impl AclLog {
    /// Sets how many entries are kept; none at first.
    pub fn set_len_max(&self, len_max: usize) {
        let mut state = self.lock();
        state.len_max = len_max;
        state.entries.truncate(len_max);
    }

    /// Returns the number of denials for a reason since the start.
    pub fn total(&self, reason: DenialReason) -> u64 {
        self.lock().totals[reason as usize]
    }

    /// Adds a denial at `now_ms`, in Unix milliseconds.
    pub fn add(
        &self,
        denial: Denial,
        context: DenialContext,
        user: &[u8],
        mut client: ClientSnapshot,
        now_ms: u64,
    ) {
        let user = user[..user.len().min(OBJECT_BYTES_MAX)].to_vec();
        for name in [&mut client.name, &mut client.lib_name, &mut client.lib_version] {
            name.truncate(OBJECT_BYTES_MAX);
            name.shrink_to_fit();
        }
        let state = &mut *self.lock();
        state.totals[denial.reason as usize] += 1;
        let equal = state.entries.iter().take(GROUPING_ENTRIES).position(|it| {
            (&it.denial, it.context, &it.user) == (&denial, context, &user)
                && it.updated_ms.abs_diff(now_ms) <= GROUPING_MS
        });
        let entry = match equal.and_then(|index| state.entries.remove(index)) {
            Some(entry) => {
                AclLogEntry { count: entry.count + 1, client, updated_ms: now_ms, ..entry }
            }
            None => {
                let id = state.next_id;
                state.next_id += 1;
                AclLogEntry {
                    id,
                    count: 1,
                    denial,
                    context,
                    user,
                    client,
                    created_ms: now_ms,
                    updated_ms: now_ms,
                }
            }
        };
        state.entries.push_front(entry);
        state.entries.truncate(state.len_max);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, AclLogState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
