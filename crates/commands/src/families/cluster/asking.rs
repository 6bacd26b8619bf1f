//! ASKING
//!
//! Allows the next command on a slot that is being moved here. annulet never redirects with ASK, so nothing changes.
//!
//! > ASKING
//! (error) ERR This instance has cluster support disabled

use super::require_cluster;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "asking",
    summary: "Has no effect, because annulet never sends an ASK redirection.",
    since: "3.0.0",
    group: Group::Cluster,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::FAST.and(Flags::CONNECTION),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_cluster(cx)?;
    reply.ok();
    Ok(())
}
