//! Scripts that are sent to a target ahead of its slots, so that EVALSHA works there at once.

use std::collections::BTreeMap;

use annulet_commands::ScriptCache;
use annulet_resp::write_request;
use annulet_ring::NodeRef;
use bytes::BytesMut;
use parking_lot::Mutex;

use crate::scripts;

/// The sequence number in this node's script cache up to which each target has received the scripts.
#[derive(Default)]
pub(crate) struct ScriptsSent {
    sequences: Mutex<BTreeMap<NodeRef, u64>>,
}

impl ScriptsSent {
    /// Writes the scripts that `target` lacks. Returns the number to [note](Self::note) when it has received them.
    pub(crate) fn write_missing(
        &self,
        cache: &ScriptCache,
        target: &NodeRef,
        out: &mut BytesMut,
    ) -> u64 {
        let mut sequence = self.sequences.lock().get(target).copied().unwrap_or_default();
        for cached in cache.inserted_after(sequence) {
            write_request(out, [b"SCRIPT", &scripts::encode(&cached)[..]]);
            sequence = cached.sequence;
        }
        sequence
    }

    /// Notes that `target` has received the scripts up to this sequence number.
    pub(crate) fn note(&self, target: &NodeRef, sequence: u64) {
        self.sequences.lock().insert(target.clone(), sequence);
    }

    /// Forgets the nodes for which `keep` returns false.
    pub(crate) fn retain(&self, keep: impl Fn(&NodeRef) -> bool) {
        self.sequences.lock().retain(|target, _| keep(target));
    }
}
