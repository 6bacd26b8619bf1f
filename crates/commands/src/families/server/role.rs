//! ROLE
//!
//! The part that the server has in replication: always `master`, since every node owns slots.
//!
//! > ROLE
//! 1) "master"
//! 2) (integer) 0
//! 3) (empty array)

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "role",
    summary: "Always reports the role `master`, because annulet has no separate replica servers.",
    since: "2.8.12",
    group: Group::Server,
    arity: Arity::Exactly(1),
    keys: Keys::None,
    flags: Flags::CALLED_ADMIN
        .and(Flags::DANGEROUS)
        .and(Flags::NO_SCRIPT)
        .and(Flags::FAST)
        .and(Flags::LOADING)
        .and(Flags::STALE),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(_cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    reply.array(3);
    reply.bulk(b"master");
    // How far the stream to the replicas is, and the replicas.
    reply.integer(0);
    reply.array(0);
    Ok(())
}
