//! Patterns of SORT: keys that are named by a member.

use annulet_store::value::Hash;

use crate::api::prelude::*;

/// Most values that one command reads by patterns.
const VALUES_MAX: usize = 1_000_000;
/// Most bytes of these values.
const VALUES_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The values that a command has read by patterns.
#[derive(Default)]
pub(super) struct Looked {
    values: usize,
    bytes: usize,
}

impl Looked {
    /// Returns the value that a pattern names for a member, if there is one.
    ///
    /// # Errors
    /// When the command has read too much: many members may name the same long value.
    pub(super) fn value(
        &mut self,
        cx: &mut Context<'_>,
        pattern: &[u8],
        member: &[u8],
    ) -> Result<Option<Vec<u8>>, Error> {
        let value = value(cx, pattern, member);
        self.values += 1;
        self.bytes += value.as_ref().map_or(0, Vec::len);
        if self.values > VALUES_MAX || self.bytes > VALUES_BYTES_MAX {
            return Err(Error::Other(format!(
                "ERR SORT reads at most {VALUES_MAX} values and {VALUES_BYTES_MAX} bytes by BY and GET"
            )));
        }
        Ok(value)
    }
}

fn value(cx: &mut Context<'_>, pattern: &[u8], member: &[u8]) -> Option<Vec<u8>> {
    if pattern == b"#" {
        return Some(member.to_vec());
    }
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let (before, after) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = after.windows(2).position(|pair| pair == b"->");
    let (after, field) = match arrow {
        Some(arrow) if arrow + 2 < after.len() => (&after[..arrow], Some(&after[arrow + 2..])),
        _ => (after, None),
    };
    let key = [before, member, after].concat();
    let Some(field) = field else { return cx.string(&key).ok()?.map(<[u8]>::to_vec) };
    let now = cx.now();
    let hash = cx.view::<Hash>(&key).ok()??;
    hash.get(now, field).map(<[u8]>::to_vec)
}

/// Checks that the keys of a pattern lie in the slot that the command has locked, whatever the member is.
pub(super) fn check_slot(cx: &Context<'_>, option: &str, pattern: &[u8]) -> Outcome {
    let position = |wanted: u8| pattern.iter().position(|byte| *byte == wanted);
    // Without a star it names no key.
    let Some(star) = position(b'*') else { return Ok(()) };
    let tag = position(b'{').zip(position(b'}'));
    let has_tag = tag.is_some_and(|(open, close)| open + 1 < close && close < star);
    if cx.db().is_unsharded() || has_tag && cx.holds(pattern) {
        return Ok(());
    }
    Err(Error::Other(format!(
        "ERR {option} option of SORT denied in cluster mode when keys formed by the pattern may be in different slots."
    )))
}
