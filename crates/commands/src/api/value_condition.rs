//! Conditions on the value of a string key: the options IFEQ, IFNE, IFDEQ and IFDNE of SET and DELEX.

use annulet_resp::{Args, Error};
use twox_hash::XxHash3_64;

use crate::api::context::{Context, Cost};

/// Length of a digest in hexadecimal digits.
const DIGEST_LEN: usize = 16;

/// A comparison of a string value with the argument that follows the option.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValueCondition {
    /// IFEQ: the value equals the argument.
    Equal,
    /// IFNE: the value differs from the argument.
    NotEqual,
    /// IFDEQ: the digest of the value equals the argument.
    DigestEqual,
    /// IFDNE: the digest of the value differs from the argument.
    DigestNotEqual,
}

impl ValueCondition {
    /// Returns the condition that an option names.
    pub(crate) fn from_option(option: &[u8]) -> Option<Self> {
        let options: [(&[u8], Self); 4] = [
            (b"ifeq", Self::Equal),
            (b"ifne", Self::NotEqual),
            (b"ifdeq", Self::DigestEqual),
            (b"ifdne", Self::DigestNotEqual),
        ];
        options.into_iter().find_map(|(name, it)| option.eq_ignore_ascii_case(name).then_some(it))
    }

    /// Returns whether the condition holds for a key. A missing key differs from every operand.
    ///
    /// # Errors
    /// When the key holds another type, a digest has the wrong length, or the comparison has to be offloaded.
    #[inline(never)]
    pub(crate) fn holds(
        self,
        cx: &mut Context<'_>,
        key: &[u8],
        operand: &[u8],
    ) -> Result<bool, Error> {
        let is_equal = match self {
            Self::Equal | Self::NotEqual => {
                cx.budget(Cost::Bytes(operand.len()))?;
                cx.string(key)? == Some(operand)
            }
            Self::DigestEqual | Self::DigestNotEqual => match digest(cx, key)? {
                Some(_) if operand.len() != DIGEST_LEN => {
                    let text = format!("ERR must be exactly {DIGEST_LEN} hexadecimal characters");
                    return Err(Error::Other(text));
                }
                Some(digest) => operand.eq_ignore_ascii_case(digest.as_bytes()),
                None => false,
            },
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

/// Returns the 64-bit XXH3 hash of a string value in hexadecimal; `None` if there is no such key.
///
/// # Errors
/// When the key holds another type, or hashing has to be offloaded.
pub(crate) fn digest(cx: &mut Context<'_>, key: &[u8]) -> Result<Option<String>, Error> {
    let length = cx.string_len(key);
    cx.budget(Cost::Bytes(length))?;
    Ok(cx.string(key)?.map(|value| format!("{:0DIGEST_LEN$x}", XxHash3_64::oneshot(value))))
}

/// Returns whether a SET request has a [`ValueCondition`].
pub(crate) fn set_compares_value(args: Args<'_>) -> bool {
    args.iter().skip(3).any(|option| ValueCondition::from_option(option).is_some())
}

/// Returns whether a SET request has an option. The operand of a condition is skipped, since it may have the same text.
pub(crate) fn set_has_option(args: Args<'_>, wanted: &str) -> bool {
    let mut options = args.iter().skip(3);
    while let Some(option) = options.next() {
        if option.eq_ignore_ascii_case(wanted.as_bytes()) {
            return true;
        }
        if ValueCondition::from_option(option).is_some() {
            options.next();
        }
    }
    false
}
