//! Splits a queued command whose keys are in several slots into one part per slot, and merges the replies to the parts after
//! EXEC.

use std::collections::BTreeMap;

use annulet_commands::{Run, Spec};
use annulet_resp::Reply;
use annulet_ring::Slot;

use crate::exec::call::RequestHead;
use crate::session::connection::request::Request;
use crate::session::routing::merge::MergedReply;
use crate::session::routing::split::SplitRequest;
use crate::util::encode;

/// A multi-key command inside MULTI, such as MGET, that was split into one smaller command (a part) per slot.
pub(crate) struct SplitCommand {
    /// One smaller command for each slot, as a pair of its first key and its encoded request.
    pub(crate) requests: Vec<(Vec<u8>, Vec<u8>)>,
    spec: &'static Spec,
    /// For each per-slot part of the command, the positions of the part's keys in the key list of the original command.
    keys: Vec<Vec<usize>>,
}

impl SplitCommand {
    /// Splits a multi-key command such as MGET into one smaller command per slot. Returns `None` if the command cannot be
    /// split.
    pub(crate) fn of(request: Request<'_>) -> Option<Self> {
        let Request { spec, args, db, version, .. } = request;
        let Run::Split { .. } = spec.run else { return None };
        let split = SplitRequest { head: RequestHead { spec, db, version }, args };
        let mut keys = BTreeMap::<Slot, Vec<usize>>::new();
        (0..split.keys()).for_each(|key| keys.entry(split.slot(key)).or_default().push(key));
        let keys: Vec<_> = keys.into_values().collect();
        let request = |keys: &Vec<usize>| {
            let part = split.part(keys);
            (part.as_args().at(1).to_vec(), encode::request(part.as_args()).to_vec())
        };
        let requests = keys.iter().map(request).collect();
        Some(Self { requests, spec, keys })
    }

    /// Returns the memory that the per-slot parts of the command take, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let keys = self.keys.iter().map(|keys| size_of_val(keys) + size_of_val(&keys[..]));
        let requests = self.requests.iter();
        let requests = requests.map(|it| size_of_val(it) + it.0.capacity() + it.1.capacity());
        keys.sum::<usize>() + requests.sum::<usize>()
    }

    /// Takes the reply to each per-slot part of the command from `replies`, and writes them merged as the reply to the original
    /// command.
    pub(crate) fn merge(&self, replies: &mut impl Iterator<Item = Vec<u8>>, reply: &mut Reply<'_>) {
        let count = self.keys.iter().map(Vec::len).sum();
        let mut merged = MergedReply::new(&self.spec.run, count);
        let mut failed = None;
        for (keys, part) in self.keys.iter().zip(replies) {
            failed = failed.or(merged.add(keys, &part).err());
        }
        match failed {
            Some(error) => reply.error(&error),
            None => merged.write(reply),
        }
    }
}
