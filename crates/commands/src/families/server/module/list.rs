//! MODULE LIST
//!
//! Lists the modules that are loaded: always none.
//!
//! > MODULE LIST
//! (empty array)

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "module|list",
    summary: "Returns an empty list, because annulet has no modules.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::ADMIN.and(Flags::NO_SCRIPT),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(_cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(0);
    Ok(())
}
