//! SET key value [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET]
//! [EX seconds | PX milliseconds | EXAT seconds | PXAT milliseconds | KEEPTTL]
//!
//! Sets a key to a string, whatever it held.
//!
//! - `NX`: only when the key does not exist; `XX`: only when it does. Null when that keeps the key as it was.
//! - `IFEQ`: only when the key holds this string; `IFNE`: only when it holds another string or does not exist.
//! - `IFDEQ`, `IFDNE`: like `IFEQ` and `IFNE`, but compare the DIGEST of the value.
//! - `GET`: the reply is the old value, or null, in place of OK.
//! - `EX`, `PX`: the time to live; `EXAT`, `PXAT`: the deadline, counted from the epoch.
//! - `KEEPTTL`: the old deadline stays. Without any of these options the key has none.
//!
//! > SET door open
//! OK
//! > SET door shut NX
//! (nil)
//! > SET door shut XX GET
//! "open"
//! > SET door locked IFEQ open
//! (nil)
//! > SET door locked IFEQ shut
//! OK
//! > SET door ajar EX 100
//! OK
//! > TTL door
//! (integer) 100
//! > SET door open EX 0
//! (error) ERR invalid expire time in 'set' command

use crate::api::expiry::ExpiryFormat;
use crate::api::prelude::*;
use crate::api::value_condition::ValueCondition;

pub(crate) const SPEC: Spec = Spec {
    name: "set",
    summary: "Sets the string value of a key.",
    since: "1.0.0",
    group: Group::String,
    arity: Arity::AtLeast(3),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::ACCESS)
        .and(Flags::UPDATE)
        .and(Flags::VARIABLE),
    run: Run::Keys(run),
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return run_with_options(cx, args, reply);
    }
    cx.put_arg(args.at(1), args, 2, Expiry::Never);
    reply.ok();
    Ok(())
}

#[inline(never)]
fn run_with_options(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let SetOptions { condition, lifetime, get } = SetOptions::parse(args, cx.now())?;
    let key = args.at(1);

    let replied_exists = if get { Some(super::reply_before_change(cx, key, reply)?) } else { None };
    let wanted = match condition {
        SetCondition::Always => true,
        SetCondition::IfMissing => !replied_exists.unwrap_or_else(|| cx.exists(key)),
        SetCondition::IfExists => replied_exists.unwrap_or_else(|| cx.exists(key)),
        SetCondition::IfValue(condition, operand) => condition.holds(cx, key, operand)?,
    };
    if wanted {
        match lifetime {
            TtlOption::Until(expiry) => cx.put_arg(key, args, 2, expiry),
            TtlOption::Unchanged => {
                let expiry = cx.expiry(key).unwrap_or(Expiry::Never);
                cx.put_arg(key, args, 2, expiry);
            }
        }
    }
    match (get, wanted) {
        (true, _) => {}
        (false, true) => reply.ok(),
        (false, false) => reply.null(),
    }
    Ok(())
}

/// The options after the value.
struct SetOptions<'a> {
    condition: SetCondition<'a>,
    lifetime: TtlOption,
    get: bool,
}

#[derive(Clone, Copy)]
enum SetCondition<'a> {
    Always,
    IfMissing,
    IfExists,
    IfValue(ValueCondition, &'a [u8]),
}

enum TtlOption {
    Until(Expiry),
    Unchanged,
}

impl<'a> SetOptions<'a> {
    fn parse(args: Args<'a>, now: UnixMillis) -> Result<Self, Error> {
        let mut condition = SetCondition::Always;
        let mut get = false;
        let mut keep = false;
        let mut deadline: Option<(ExpiryFormat, &[u8])> = None;

        let mut options = args.iter().skip(3);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"nx")
                && matches!(condition, SetCondition::Always | SetCondition::IfMissing)
            {
                condition = SetCondition::IfMissing;
            } else if option.eq_ignore_ascii_case(b"xx")
                && matches!(condition, SetCondition::Always | SetCondition::IfExists)
            {
                condition = SetCondition::IfExists;
            } else if option.eq_ignore_ascii_case(b"get") {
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
                TtlOption::Until(Expiry::At(kind.parse(amount, now, SPEC.name)?))
            }
            None if keep => TtlOption::Unchanged,
            None => TtlOption::Until(Expiry::Never),
        };
        Ok(Self { condition, lifetime, get })
    }
}
