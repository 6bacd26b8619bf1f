//! MOVE key db
//!
//! Moves a key with its deadline to another database. Returns 1, or 0 when there is no such key or the other database has one
//! of that name.
//!
//! > SET one 1
//! OK
//! > MOVE one 1
//! (integer) 1
//! > MOVE one 1
//! (integer) 0
//! > SELECT 1
//! OK
//! > GET one
//! "1"
//! > MOVE one 1
//! (error) ERR source and destination objects are the same

use annulet_store::Db;

use super::transfer::Transfer;
use crate::api::database;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "move",
    summary: "Moves a key to another database.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::MAY_DECOMPRESS)
        .and(Flags::FAST)
        .and(Flags::KEYSPACE)
        .and(Flags::ACCESS)
        .and(Flags::UPDATE)
        .and(Flags::MOVES_TO_DATABASE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Move, plan: Some(plan), ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let target = target(cx, args)?;
    database::check_locked(cx, target, key)?;
    let Some((value, expiry)) = cx.cloned(key) else {
        reply.integer(0);
        return Ok(());
    };
    let source = (cx.db(), key);
    let is_free = cx.in_db(target, |cx| {
        let is_free = !cx.exists(key);
        if is_free {
            cx.put_copy(source, key, value, expiry);
        }
        is_free
    });
    let moved = is_free && cx.remove(key);
    if moved {
        [cx.db(), target].into_iter().for_each(|db| cx.databases().count_move(db));
    }
    reply.integer(i64::from(moved));
    Ok(())
}

fn plan(cx: &mut Context<'_>, _: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let target = (target(cx, args)?, key);
    let transfer =
        Transfer { key, target, replaces: false, put: "*move-to", remove: Some("*move-from") };
    reply.integer(transfer.run(cx)?.unwrap_or(false).into());
    Ok(())
}

fn target(cx: &Context<'_>, args: Args<'_>) -> Result<Db, Error> {
    let target = database::parse_other(cx, args.at(2))?;
    if target == cx.db() { Err(Error::SameObject) } else { Ok(target) }
}
