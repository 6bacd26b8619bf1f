//! Sends DUMPSLOT to all slots at one moment, as one transaction.

use annulet_client::Value;
use annulet_ring::{SLOT_COUNT, Slot};

/// The words of a request.
pub(crate) type Words = Vec<Vec<u8>>;

/// Returns a key of each slot. Their order spreads over the nodes, and their hash tags keep them out of key groups.
pub(crate) fn keys() -> Vec<Vec<u8>> {
    let mut is_known = vec![false; SLOT_COUNT];
    let keys = (0_u32..).map(|number| format!("{{{number}}}").into_bytes());
    keys.filter(|key| !std::mem::replace(&mut is_known[Slot::of_key(key).index()], true))
        .take(SLOT_COUNT)
        .collect()
}

pub(crate) fn request(key: &[u8], cursor: &[u8]) -> Words {
    vec![b"DUMPSLOT".to_vec(), key.to_vec(), cursor.to_vec()]
}

/// Returns the requests that follow MULTI, in order to send DUMPSLOT with `cursor` to the slots of `keys`.
pub(crate) fn transaction(keys: &[Vec<u8>], cursor: &[u8]) -> Vec<Words> {
    keys.iter().map(|key| request(key, cursor)).chain([vec![b"EXEC".to_vec()]]).collect()
}

/// Returns the first error among the replies to a [`transaction`], or else the reply to EXEC.
pub(crate) fn outcome(mut replies: Vec<Value>) -> Value {
    let first_error = replies.iter().position(|reply| matches!(reply, Value::Error(_)));
    first_error.map(|at| replies.swap_remove(at)).or_else(|| replies.pop()).unwrap_or(Value::Null)
}
