//! The options of SET and MSETEX.

use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;
use crate::api::value_condition::ValueCondition;

/// The options after the last value.
pub(super) struct SetOptions<'a> {
    pub(super) condition: SetCondition<'a>,
    pub(super) lifetime: TtlOption,
    pub(super) get: bool,
}

/// The condition under which a key is set.
#[derive(Clone, Copy)]
pub(super) enum SetCondition<'a> {
    Always,
    IfMissing,
    IfExists,
    IfValue(ValueCondition, &'a [u8]),
}

/// The deadline that a key gets.
#[derive(Clone, Copy)]
pub(super) enum TtlOption {
    Until(Expiry),
    Unchanged,
}

impl TtlOption {
    /// Returns the deadline for the new value of a key.
    #[inline]
    pub(super) fn expiry(self, cx: &mut Context<'_>, key: &[u8]) -> Expiry {
        match self {
            Self::Until(expiry) => expiry,
            Self::Unchanged => cx.expiry(key).unwrap_or(Expiry::Never),
        }
    }
}

impl<'a> SetOptions<'a> {
    /// Reads the options from position `from` on. Only a command with a single key takes GET and conditions on the value.
    #[inline(always)]
    pub(super) fn parse(
        spec: &Spec,
        args: Args<'a>,
        from: usize,
        now: UnixMillis,
    ) -> Result<Self, Error> {
        let mut condition = SetCondition::Always;
        let mut get = false;
        let mut keep = false;
        let mut deadline: Option<(ExpiryFormat, &[u8])> = None;

        let mut options = args.iter().skip(from);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"nx")
                && matches!(condition, SetCondition::Always | SetCondition::IfMissing)
            {
                condition = SetCondition::IfMissing;
            } else if option.eq_ignore_ascii_case(b"xx")
                && matches!(condition, SetCondition::Always | SetCondition::IfExists)
            {
                condition = SetCondition::IfExists;
            } else if option.eq_ignore_ascii_case(b"get") && spec.keys.is_single() {
                get = true;
            } else if option.eq_ignore_ascii_case(b"keepttl") && deadline.is_none() {
                keep = true;
            } else if let Some(kind) = ExpiryFormat::from_option(option)
                && !keep
                && deadline.is_none_or(|(other, _)| other == kind)
                && let Some(amount) = options.next()
            {
                deadline = Some((kind, amount));
            } else if matches!(condition, SetCondition::Always)
                && spec.keys.is_single()
                && let Some(kind) = ValueCondition::from_option(option)
                && let Some(operand) = options.next()
            {
                condition = SetCondition::IfValue(kind, operand);
            } else {
                return Err(Error::Syntax);
            }
        }
        let lifetime = match deadline {
            Some((kind, amount)) => {
                TtlOption::Until(Expiry::At(kind.parse(amount, now, spec.name)?))
            }
            None if keep => TtlOption::Unchanged,
            None => TtlOption::Until(Expiry::Never),
        };
        Ok(Self { condition, lifetime, get })
    }
}
