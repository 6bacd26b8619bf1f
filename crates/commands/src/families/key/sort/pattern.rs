//! Patterns of SORT: keys that are named by a member.

use annulet_store::value::Hash;

use crate::api::prelude::*;

/// Reads the values that BY and GET patterns name, and declares their cost, which is not known in advance.
#[derive(Default)]
pub(super) struct PatternReader {
    /// Bytes of keys and values so far.
    bytes: usize,
}

impl PatternReader {
    /// Returns the value that a pattern names for a member, if there is one.
    ///
    /// # Errors
    /// [`Error::NeedsOffload`] or an error of a spilled value, so the command must not have changed anything yet.
    pub(super) fn value(
        &mut self,
        cx: &mut Context<'_>,
        pattern: &[u8],
        member: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let value = value(cx, pattern, member)?;
        self.bytes += pattern.len() + member.len() + value.as_ref().map_or(0, Vec::len);
        cx.budget(Cost::Bytes(self.bytes))?;
        Ok(value)
    }
}

fn value(cx: &mut Context<'_>, pattern: &[u8], member: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    if pattern == b"#" {
        return Ok(Some(member.to_vec()));
    }
    let Some(star) = pattern.iter().position(|byte| *byte == b'*') else { return Ok(None) };
    let before = &pattern[..star];
    let after = &pattern[star + 1..];
    let arrow = after.windows(2).position(|pair| pair == b"->");
    let (after, field) = match arrow {
        Some(arrow) if arrow + 2 < after.len() => (&after[..arrow], Some(&after[arrow + 2..])),
        _ => (after, None),
    };
    let key = [before, member, after].concat();
    cx.load_value(&key)?;
    let now = cx.now();
    // A key of another type counts as missing.
    let value = match field {
        None => cx.string(&key).unwrap_or(None),
        Some(field) => cx.view::<Hash>(&key).unwrap_or(None).and_then(|hash| hash.get(now, field)),
    };
    Ok(value.map(<[u8]>::to_vec))
}

/// Checks that the keys of a pattern lie in the slot that the command has locked, whatever the member is.
pub(super) fn check_slot(cx: &Context<'_>, option: &'static str, pattern: &[u8]) -> Outcome {
    if cx.db().is_unsharded() || is_sort_pattern_local(pattern, |key| cx.holds(key)) {
        return Ok(());
    }
    Err(Error::CrossSlotPattern { option, db: cx.db().number() })
}

/// Returns whether a BY or GET pattern names only keys in the slot of its command. `is_in_slot` tells that for one key.
pub fn is_sort_pattern_local(pattern: &[u8], is_in_slot: impl FnOnce(&[u8]) -> bool) -> bool {
    let position = |wanted: u8| pattern.iter().position(|byte| *byte == wanted);
    // Without a star it names no key.
    let Some(star) = position(b'*') else { return true };
    let tag = position(b'{').zip(position(b'}'));
    tag.is_some_and(|(open, close)| open + 1 < close && close < star) && is_in_slot(pattern)
}
