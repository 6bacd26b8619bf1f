//! Overwrites part of a string value, which grows if it is too short.

use std::sync::Arc;

use super::append::{check_growth, check_length};
use crate::api::prelude::*;

/// Shortest gap that is allocated as zeroed memory instead of written, in bytes.
const LARGE_GAP_BYTES: usize = 1024 * 1024;

/// Writes `part` to the string value of a key, from `offset` on. A shorter string is filled up with zero bytes, and a key that
/// does not exist is created; a deadline stays. Returns the new length in bytes. Fails if the key holds another type, or if
/// the string would be too long.
pub(crate) fn overwrite(
    cx: &mut Context<'_>,
    key: &[u8],
    offset: usize,
    part: &[u8],
) -> Result<usize, Error> {
    let length = cx.strlen(key)?.unwrap_or(0);
    check_length(offset, part.len())?;
    check_growth(cx, length, offset + part.len())?;
    let cost = cx.string_write_cost(key, length, (offset + part.len()).saturating_sub(length));
    cx.budget(cost)?;
    // The old value is overwritten in place, and only the rest is appended: nothing else is copied.
    let (over, behind) = part.split_at(length.saturating_sub(offset).min(part.len()));
    if !over.is_empty() {
        cx.write_at(key, offset, over);
    }
    if behind.is_empty() {
        return Ok(length);
    }
    let gap = offset.saturating_sub(length);
    if gap >= LARGE_GAP_BYTES {
        return fill_gap(cx, key, offset, part);
    }
    let mut suffix = vec![0; gap];
    suffix.extend_from_slice(behind);
    Ok(cx.append(key, &suffix))
}

/// Writes to a position far after the end of a string.
fn fill_gap(cx: &mut Context<'_>, key: &[u8], offset: usize, part: &[u8]) -> Result<usize, Error> {
    let mut value = vec![0; offset + part.len()];
    value[offset..].copy_from_slice(part);
    let expiry = match cx.string_and_expiry(key)? {
        Some((old, expiry)) => {
            value[..old.len()].copy_from_slice(old);
            expiry
        }
        None => Expiry::Never,
    };
    let length = value.len();
    cx.put_shared(key, Arc::new(value), expiry);
    Ok(length)
}
