//! RENAME key newkey
//!
//! Renames a key with its value and deadline. An existing key with the new name is replaced.
//!
//! > SET {t}draft text
//! OK
//! > RENAME {t}draft {t}final
//! OK
//! > GET {t}final
//! "text"
//! > RENAME {t}draft {t}final
//! (error) ERR no such key

use super::transfer::Transfer;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "rename",
    summary: "Renames a key.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(3),
    keys: Keys::Two(SOURCE, Flags::OVERWRITE.and(Flags::UPDATE)),
    flags: Flags::WRITE.and(Flags::MAY_DECOMPRESS).and(Flags::KEYSPACE),
    run: Run::Keys(run),
    extras: &Extras { events: EventRule::Rename, plan: Some(plan), ..Extras::NONE },
};

/// The flags of the key that loses its name.
pub(super) const SOURCE: Flags = Flags::ACCESS.and(Flags::DELETE);

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let new = args.at(2);
    let (value, expiry) = cx.cloned(key).ok_or(Error::NoSuchKey)?;
    if key != new {
        cx.put_copy((cx.db(), key), new, value, expiry);
        cx.remove(key);
    }
    reply.ok();
    Ok(())
}

fn plan(cx: &mut Context<'_>, _: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    Transfer::rename(cx, args, true).run(cx)?.ok_or(Error::NoSuchKey)?;
    reply.ok();
    Ok(())
}
