//! MEMORY PURGE
//!
//! Returns the free pages of this node's allocator to the system.
//!
//! > MEMORY PURGE
//! OK

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory|purge",
    summary: "Returns free pages to the system.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::NONE,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.server.release_free_memory();
    reply.ok();
    Ok(())
}
