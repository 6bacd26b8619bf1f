//! KEYS pattern
//!
//! Every key of the selected database in the whole cluster that matches a pattern, in no particular order.
//!
//! > MSET user:1 anna user:2 boris color blue
//! OK
//! > KEYS c*
//! 1) "color"
//! > KEYS user:[3-9]
//! (empty array)

use annulet_store::EntryRef;

use crate::api::prelude::*;
use crate::util::glob::{Glob, LiteralPrefix};

pub(crate) const SPEC: Spec = Spec {
    name: "keys",
    summary: "Returns all keys that match a pattern.",
    since: "1.0.0",
    group: Group::Generic,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::READ.and(Flags::KEYSPACE).and(Flags::DANGEROUS).and(Flags::VISITS_ALL_KEYS),
    run: Run::Slots {
        check: |args| Glob::new(args.at(1)).map(Some),
        selection: SlotSelection::Occupied,
        slot,
        finish: None,
    },
    extras: &Extras::NONE,
};

fn slot(cx: &mut SlotContext<'_>, args: Args<'_>, gather: &mut PartialResult) -> Option<u64> {
    let prefix = LiteralPrefix::of(args.at(1));
    let filter = |key: &[u8]| prefix.may_match(key) && cx.covers(key);
    let visit = |key: &[u8], _: EntryRef<'_>| gather.push_candidate(key);
    cx.entries.scan_many(cx.now, cx.db, cx.position, usize::MAX, filter, visit).next
}
