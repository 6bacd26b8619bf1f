//! *watch and *unwatch key watcher [key watcher ...], from node to node: register watchers at the owner of their keys, and
//! remove them.

use annulet_store::WatchToken;

use crate::api::prelude::*;

const WATCH: Spec = Spec {
    name: "*watch",
    summary: "Watches keys for another node.",
    since: "7.2.0",
    group: Group::Generic,
    arity: Arity::Pairs(3),
    keys: Keys::Every { first: 1, step: 2 },
    // Like a write it has to wait while the slot is frozen: the watchers have been sent to the next owner by then.
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::IGNORES_VALUES),
    run: Run::Split { run: watch, merge: MergePolicy::Ok },
    extras: &Extras::NONE,
};

/// Registers a watcher for each key.
pub static WATCH_KEYS: Spec = WATCH;

/// Removes a watcher of each key.
pub static UNWATCH_KEYS: Spec =
    Spec { name: "*unwatch", run: Run::Split { run: unwatch, merge: MergePolicy::Ok }, ..WATCH };

fn watch(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    for at in (2..args.len()).step_by(2) {
        cx.watch(args.at(at - 1), parse_watcher(args.at(at))?);
    }
    reply.ok();
    Ok(())
}

fn unwatch(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    for at in (2..args.len()).step_by(2) {
        cx.unwatch(args.at(at - 1), parse_watcher(args.at(at))?);
    }
    reply.ok();
    Ok(())
}

/// Decodes a watcher that another node has sent.
fn parse_watcher(bytes: &[u8]) -> Result<WatchToken, Error> {
    WatchToken::decode(bytes).ok_or_else(|| Error::other("ERR malformed watcher from another node"))
}
