//! COPY source destination [DB database] [REPLACE]
//!
//! Copies the value and the deadline of a key to another key or another database. Returns 1, or 0 when there is nothing to copy
//! or the destination exists and `REPLACE` is not given.
//!
//! > SET {t}one 1 EX 100
//! OK
//! > COPY {t}one {t}two
//! (integer) 1
//! > TTL {t}two
//! (integer) 100
//! > COPY {t}one {t}two
//! (integer) 0
//! > COPY {t}one {t}two REPLACE
//! (integer) 1
//! > COPY {t}one {t}one
//! (error) ERR source and destination objects are the same

use annulet_store::Db;

use super::transfer::Transfer;
use crate::api::database;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "copy",
    summary: "Copies a key.",
    since: "6.2.0",
    group: Group::Generic,
    arity: Arity::AtLeast(3),
    keys: Keys::Two(Flags::READ.and(Flags::ACCESS), Flags::OVERWRITE.and(Flags::UPDATE)),
    flags: Flags::WRITE.and(Flags::DENY_OOM).and(Flags::KEYSPACE).and(Flags::COPIES_TO_DATABASE),
    run: Run::Keys(run),
    extras: &Extras {
        events: EventRule::Copy,
        misses: MissRule::If(|args, key| args.get(1) == Some(key)),
        plan: Some(plan),
        ..Extras::NONE
    },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let CopyOptions { db, replace } = CopyOptions::parse(cx, args)?;
    let source = args.at(1);
    let destination = args.at(2);
    if let Some(other) = db {
        database::check_locked(cx, other, destination)?;
    }
    let source_db = cx.db();
    let copied = match cx.cloned(source) {
        Some((value, expiry)) => cx.in_db(db.unwrap_or(cx.db()), |cx| {
            let free = replace || !cx.exists(destination);
            if free {
                cx.put_copy((source_db, source), destination, value, expiry);
            }
            free
        }),
        None => false,
    };
    reply.integer(i64::from(copied));
    Ok(())
}

fn plan(cx: &mut Context<'_>, _: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let CopyOptions { db, replace: replaces } = CopyOptions::parse(cx, args)?;
    let target = (db.unwrap_or(cx.db()), args.at(2));
    let transfer = Transfer { key: args.at(1), target, replaces, put: "*copy-to", remove: None };
    reply.integer(transfer.run(cx)?.unwrap_or(false).into());
    Ok(())
}

/// The options after the keys.
struct CopyOptions {
    db: Option<Db>,
    replace: bool,
}

impl CopyOptions {
    fn parse(cx: &Context<'_>, args: Args<'_>) -> Result<Self, Error> {
        let mut copy = Self { db: None, replace: false };
        let mut options = args.iter().skip(3);
        while let Some(option) = options.next() {
            if option.eq_ignore_ascii_case(b"replace") {
                copy.replace = true;
            } else if option.eq_ignore_ascii_case(b"db") {
                copy.db = Some(database::parse_other(cx, options.next().ok_or(Error::Syntax)?)?);
            } else {
                return Err(Error::Syntax);
            }
        }
        if args.at(1) == args.at(2) && copy.db.is_none_or(|db| db == cx.db()) {
            return Err(Error::SameObject);
        }
        Ok(copy)
    }
}
