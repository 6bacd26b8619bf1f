//! CLUSTER HELP
//!
//! Lists the subcommands of CLUSTER.
//!
//! > CLUSTER HELP
//! (error) ERR This instance has cluster support disabled

use super::require_cluster;
use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "cluster|help",
    summary: "Lists the subcommands of CLUSTER.",
    group: Group::Cluster,
    run: Run::Session(run),
    ..container::HELP
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    require_cluster(cx)?;
    container::help(cx.dispatcher, args.at(0), reply);
    Ok(())
}
