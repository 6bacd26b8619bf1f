//! Patterns of SORT: keys that are named by a member.

use std::collections::HashMap;

use annulet_resp::encoded::string_of;
use annulet_store::value::Hash;

use crate::api::prelude::*;

/// The values of this many members are fetched at a time.
const FETCHED_MEMBERS_MAX: usize = 512;

/// A key, and a field if the value is one of a hash.
type ValueName = (Vec<u8>, Option<Vec<u8>>);

/// Reads the values that BY and GET patterns name, and declares their cost, which is not known in advance.
#[derive(Default)]
pub(super) struct PatternReader {
    /// Bytes of keys and values so far.
    bytes: usize,
    /// The replies for the values that are not in locked slots.
    fetched: HashMap<ValueName, Vec<u8>>,
}

impl PatternReader {
    /// Creates a reader for the values of `patterns` and `members`, and fetches those that are not in locked slots.
    pub(super) fn new(
        cx: &mut Context<'_>,
        patterns: &[&[u8]],
        members: &[&[u8]],
    ) -> Result<Self, Error> {
        let mut reader = Self::default();
        let is_remote = cx.slots().is_empty();
        for members in members.chunks(FETCHED_MEMBERS_MAX).take_while(|_| is_remote) {
            let names = |member| patterns.iter().filter_map(move |it| name(it, member));
            let names: Vec<_> = members.iter().copied().flat_map(names).collect();
            let calls =
                names.iter().fold(OwnerCalls::new(cx, CallMode::Read), |calls, name| match name {
                    (key, None) => calls.with(&[b"GET", key]),
                    (key, Some(field)) => calls.with(&[b"HGET", key, field]),
                });
            for (name, reply) in names.into_iter().zip(cx.call_owners(calls)?) {
                reader.bytes += name.0.len() + reply.len();
                reader.fetched.insert(name, reply);
            }
            cx.budget_fetch(reader.bytes)?;
        }
        Ok(reader)
    }

    /// Returns the value that a pattern names for a member, if there is one. A key of another type counts as missing.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`] or an error of a spilled value, so the command must not have changed anything yet.
    pub(super) fn value(
        &mut self,
        cx: &mut Context<'_>,
        pattern: &[u8],
        member: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let now = cx.now();
        let value = match name(pattern, member) {
            None => (pattern == b"#").then_some(member),
            Some(name) if let Some(reply) = self.fetched.get(&name) => string_of(reply),
            Some((key, field)) => {
                cx.load_value(&key)?;
                match field {
                    None => cx.string(&key).unwrap_or(None),
                    Some(field) => {
                        cx.view::<Hash>(&key).unwrap_or(None).and_then(|it| it.get(now, &field))
                    }
                }
            }
        };
        let value = value.map(<[u8]>::to_vec);
        self.bytes += pattern.len() + member.len() + value.as_ref().map_or(0, Vec::len);
        cx.budget(Cost::Bytes(self.bytes))?;
        Ok(value)
    }
}

/// Returns the value that a pattern names for a member. Without a star it names none.
fn name(pattern: &[u8], member: &[u8]) -> Option<ValueName> {
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let before = &pattern[..star];
    let after = &pattern[star + 1..];
    let arrow = after.windows(2).position(|pair| pair == b"->");
    let (after, field) = match arrow {
        Some(arrow) if arrow + 2 < after.len() => {
            (&after[..arrow], Some(after[arrow + 2..].to_vec()))
        }
        _ => (after, None),
    };
    Some(([before, member, after].concat(), field))
}

/// Interrupts a command that has locked the slot of its `key`, unless the keys of a pattern lie in that slot whatever the member is.
pub(super) fn check_slot(cx: &Context<'_>, key: &[u8], pattern: &[u8]) -> Outcome {
    let position = |wanted: u8| pattern.iter().position(|byte| *byte == wanted);
    let Some(star) = position(b'*').filter(|_| cx.holds(key) && !cx.db().is_unsharded()) else {
        return Ok(());
    };
    let tag = position(b'{').zip(position(b'}'));
    let is_tagged = tag.is_some_and(|(open, close)| open + 1 < close && close < star);
    if is_tagged && cx.holds(pattern) { Ok(()) } else { Err(Error::NeedsOtherSlots) }
}
