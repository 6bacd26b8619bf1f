//! `annulet shard N` and `annulet unshard N`: switch the mode of a database in a running cluster.

use std::io::Write;

use annulet_cluster::sharding::SwitchSummary;

use crate::args::ShardArgs;
use crate::error::CliResult;
use crate::output::{confirm, count, print, size};
use crate::switch::{Switch, unexpected_reply};

const SHARDED_RULES: &str = "  Its keys are spread over all nodes.
  A script on keys of several nodes takes a round trip for each call.
  A full node follows maxmemory-policy, which by default evicts keys with an expiry time.";
const UNSHARDED_RULES: &str = "  Its keys live on one node, and have to fit there.
  A full node follows unsharded-maxmemory-policy, which refuses writes by default.";

pub(crate) async fn run(args: &ShardArgs, is_sharded: bool) -> CliResult {
    let verb = if is_sharded { "shard" } else { "unshard" };
    let rules = if is_sharded { SHARDED_RULES } else { UNSHARDED_RULES };
    let db = args.db;
    let number = db.to_string();
    let mut switch =
        Switch::new(&args.admin, db, "\"annulet status\" shows which mode the database has");
    let mut summary = Some(SwitchSummary::default());
    if !args.flush {
        let reply = switch.request(&[verb, &number, "DRYRUN"]).await?;
        summary = serde_json::from_str(reply.as_str().unwrap_or_default())
            .map_err(|_| unexpected_reply(verb))?;
    }
    if let Some(SwitchSummary { keys, bytes, warnings }) = &summary {
        let fate = match args.flush {
            true => "its keys will be deleted".to_owned(),
            false => format!("it keeps its {} ({})", count(*keys, "key"), size(*bytes)),
        };
        let warnings = String::from_iter(warnings.iter().map(|it| format!("\nwarning: {it}")));
        let plan = format!("Once database {db} is {verb}ed, {fate}:\n{rules}{warnings}");
        match (args.dry_run, args.admin.json) {
            (true, true) => return print(&serde_json::json!(summary).to_string()),
            (true, false) => return print(&plan),
            // stderr may be closed.
            (false, _) => _ = writeln!(std::io::stderr(), "{plan}"),
        }
        if !warnings.is_empty() && !args.yes {
            confirm()?;
        }
    }
    let mut keys = None;
    if summary.is_some() {
        let command =
            Vec::from_iter([verb, &number].into_iter().chain(args.flush.then_some("FLUSH")));
        keys = switch.run(&command).await?;
    }
    let fate = if args.flush { "deleted" } else { "kept" };
    print(&match keys {
        _ if args.admin.json => serde_json::json!({
            "db": db,
            "sharded": is_sharded,
            "changed": keys.is_some(),
            "kept_keys": keys.filter(|_| !args.flush).unwrap_or(0),
            "deleted_keys": keys.filter(|_| args.flush).unwrap_or(0),
        })
        .to_string(),
        None => format!("database {db} is already {verb}ed; nothing was changed or deleted"),
        Some(0) => format!("database {db} is now {verb}ed"),
        Some(keys) => format!("database {db} is now {verb}ed; {} {fate}", count(keys, "key")),
    })
}
