//! The deadline of a key, and its forms on a command line.

use annulet_resp::{Error, parse_integer};
use annulet_store::UnixMillis;

/// The deadline of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expiry {
    /// The key has no deadline.
    Never,
    /// From this moment on the key does not exist.
    At(UnixMillis),
}

impl Expiry {
    /// Returns the deadline, if there is one.
    pub fn deadline(self) -> Option<UnixMillis> {
        match self {
            Self::Never => None,
            Self::At(deadline) => Some(deadline),
        }
    }
}

impl From<Option<UnixMillis>> for Expiry {
    fn from(deadline: Option<UnixMillis>) -> Self {
        deadline.map_or(Self::Never, Self::At)
    }
}

/// The unit and the start of a deadline on the command line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ExpiryFormat {
    /// Seconds from now: `EX`, `EXPIRE`.
    InSeconds,
    /// Milliseconds from now: `PX`, `PEXPIRE`.
    InMillis,
    /// Seconds since the epoch: `EXAT`, `EXPIREAT`.
    AtSeconds,
    /// Milliseconds since the epoch: `PXAT`, `PEXPIREAT`.
    AtMillis,
}

impl ExpiryFormat {
    /// Returns the kind that an option of `SET` stands for.
    pub(crate) fn from_option(option: &[u8]) -> Option<Self> {
        let options: [(&[u8], Self); 4] = [
            (b"ex", Self::InSeconds),
            (b"px", Self::InMillis),
            (b"exat", Self::AtSeconds),
            (b"pxat", Self::AtMillis),
        ];
        options
            .into_iter()
            .find(|(name, _)| option.eq_ignore_ascii_case(name))
            .map(|(_, kind)| kind)
    }

    /// Returns the deadline of a command that sets a value. `number` has to be positive.
    pub(crate) fn parse(
        self,
        number: &[u8],
        now: UnixMillis,
        command: &'static str,
    ) -> Result<UnixMillis, Error> {
        let number = parse_integer(number).ok_or(Error::NotAnInteger)?;
        let invalid = Error::InvalidExpireTime { command };
        match self.millis(number, now) {
            Some(deadline) if number > 0 && deadline > 0 => Ok(UnixMillis(deadline as u64)),
            _ => Err(invalid),
        }
    }

    /// Returns the deadline in milliseconds since the epoch, which may be negative; `None` when it does not fit 64 bits.
    pub(crate) fn millis(self, number: i64, now: UnixMillis) -> Option<i64> {
        let millis = match self {
            Self::InSeconds | Self::AtSeconds => number.checked_mul(1000)?,
            Self::InMillis | Self::AtMillis => number,
        };
        match self {
            Self::InSeconds | Self::InMillis => millis.checked_add_unsigned(now.0),
            Self::AtSeconds | Self::AtMillis => Some(millis),
        }
    }
}

/// Conditions of EXPIRE and HEXPIRE for replacing the old deadline. All that are given have to hold.
#[derive(Clone, Copy, Default)]
pub(crate) struct ExpireCondition {
    pub(crate) nx: bool,
    pub(crate) xx: bool,
    pub(crate) gt: bool,
    pub(crate) lt: bool,
}

impl ExpireCondition {
    /// Adds the condition that `option` names. Returns false if it names none.
    pub(crate) fn add(&mut self, option: &[u8]) -> bool {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => self.nx = true,
            b"xx" => self.xx = true,
            b"gt" => self.gt = true,
            b"lt" => self.lt = true,
            _ => return false,
        }
        true
    }

    /// Returns whether `deadline`, in Unix milliseconds, may replace `old`. No deadline counts as the latest one.
    pub(crate) fn holds(self, old: Expiry, deadline: i64) -> bool {
        match old {
            Expiry::Never => !self.xx && !self.gt,
            Expiry::At(old) => {
                let old = i64::try_from(old.0).unwrap_or(i64::MAX);
                !self.nx && (!self.gt || deadline > old) && (!self.lt || deadline < old)
            }
        }
    }
}
