//! GETEX key [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | PERSIST]
//!
//! The value of a string key, or null. The options change its deadline:
//!
//! - `EX`, `PX`: the time to live; `EXAT`, `PXAT`: the deadline, counted from the epoch.
//! - `PERSIST`: no deadline. Without any of these options the deadline stays.
//!
//! > SET session token
//! OK
//! > GETEX session EX 60
//! "token"
//! > TTL session
//! (integer) 60
//! > GETEX session PERSIST
//! "token"
//! > TTL session
//! (integer) -1
//! > GETEX session EX 0
//! (error) ERR invalid expire time in 'getex' command

use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "getex",
    summary: "Returns the string value of a key and changes its expiry time.",
    since: "6.2.0",
    group: Group::String,
    arity: Arity::AtLeast(2),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::MAY_DECOMPRESS)
        .and(Flags::FAST)
        .and(Flags::ACCESS)
        .and(Flags::UPDATE)
        .and(Flags::KEEPS_VALUE),
    run: Run::Keys(run),
    extras: &Extras {
        events: EventRule::KeyDeadline,
        misses: MissRule::Always,
        deadline: DeadlineRule::OptionFrom(2),
        ..Extras::NONE
    },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let change = TtlOption::parse(args)?;
    let key = args.at(1);
    let now = cx.now();
    if !super::reply_before_change(cx, key, reply)? {
        return Ok(());
    }
    match change {
        TtlOption::None => {}
        TtlOption::Persist => {
            cx.clear_expiry(key);
        }
        // The number is checked only when the key exists.
        TtlOption::Deadline(kind, number) => match kind.parse(number, now, SPEC.name)? {
            deadline if deadline <= now => {
                cx.remove(key);
            }
            deadline => {
                cx.set_expiry(key, deadline);
            }
        },
    }
    Ok(())
}

/// The option after the key.
enum TtlOption<'a> {
    None,
    Persist,
    Deadline(ExpiryFormat, &'a [u8]),
}

impl<'a> TtlOption<'a> {
    fn parse(args: Args<'a>) -> Result<Self, Error> {
        let mut change = Self::None;
        let mut options = args.iter().skip(2);
        while let Some(option) = options.next() {
            change = match (ExpiryFormat::from_option(option), &change) {
                (None, Self::None | Self::Persist) if option.eq_ignore_ascii_case(b"persist") => {
                    Self::Persist
                }
                (Some(kind), Self::None) => Self::deadline(kind, options.next())?,
                (Some(kind), Self::Deadline(other, _)) if *other == kind => {
                    Self::deadline(kind, options.next())?
                }
                _ => return Err(Error::Syntax),
            };
        }
        Ok(change)
    }

    fn deadline(kind: ExpiryFormat, number: Option<&'a [u8]>) -> Result<Self, Error> {
        number.map(|number| Self::Deadline(kind, number)).ok_or(Error::Syntax)
    }
}
