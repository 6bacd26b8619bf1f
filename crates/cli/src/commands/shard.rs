//! `annulet shard N` and `annulet unshard N`: switch the mode of a database in a running cluster.

use std::convert::Infallible;
use std::io::Write;
use std::time::Duration;

use annulet_client::{CallError, Value};
use annulet_cluster::sharding::{SwitchPhase, SwitchProgress, SwitchSummary};
use annulet_net::clock;

use crate::admin_client::AdminClient;
use crate::args::ShardArgs;
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, confirm, count, print, size};
use crate::transfer::StopRequest;

/// How long a switch is repeated after `-TRYAGAIN`, in milliseconds.
const RETRY_MS_MAX: u64 = 30_000;
/// The pause before a switch is repeated, and between two queries of its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

const SHARDED_RULES: &str = "  Its keys are spread over all nodes.
  A script on keys of several nodes takes a round trip for each call.
  A full node follows maxmemory-policy, which by default evicts keys with an expiry time.";
const UNSHARDED_RULES: &str = "  Its keys live on one node, and have to fit there.
  A full node follows unsharded-maxmemory-policy, which refuses writes by default.";

pub(crate) async fn run(args: &ShardArgs, is_sharded: bool) -> CliResult {
    let verb = if is_sharded { "shard" } else { "unshard" };
    let rules = if is_sharded { SHARDED_RULES } else { UNSHARDED_RULES };
    let db = args.db;
    let mut switch = Switch { args, verb, stop: None };
    let mut summary = Some(SwitchSummary::default());
    if !args.flush {
        let reply = switch.request(Some("DRYRUN")).await?;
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
        // Until here, Ctrl-C simply ends the process.
        switch.stop =
            Some(StopRequest::listen("\"annulet status\" shows which mode the database has")?);
        let Value::Integer(reply) = switch.request(args.flush.then_some("FLUSH")).await? else {
            return Err(unexpected_reply(verb));
        };
        // The reply is -1 if the database had that mode already.
        keys = u64::try_from(reply).ok();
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

fn unexpected_reply(verb: &str) -> CliError {
    CliError::Failed(format!("unexpected reply from the NameNode to {verb}"))
}

/// The requests of one command to the NameNode.
struct Switch<'a> {
    args: &'a ShardArgs,
    verb: &'static str,
    stop: Option<StopRequest>,
}

impl Switch<'_> {
    /// Sends SHARD or UNSHARD with an option, and shows the progress until the reply comes. Repeats the command after `-TRYAGAIN`.
    async fn request(&self, option: Option<&str>) -> CliResult<Value> {
        let db = self.args.db.to_string();
        let command = Vec::from_iter([self.verb, &db].into_iter().chain(option));
        let mut observer = AdminClient::connect(&self.args.admin).await?;
        let mut namenode = AdminClient::connect(&self.args.admin).await?.without_timeout();
        let deadline_ms = clock::boot_millis() + RETRY_MS_MAX;
        let unknown_outcome = |error: CliError| {
            CliError::Failed(format!(
                "{error}\n\"annulet status\" shows which mode database {db} has now."
            ))
        };
        loop {
            let reply = tokio::select! {
                reply = namenode.try_call(&command) => reply,
                Err(error) = self.observe(&mut observer) => return Err(unknown_outcome(error)),
            };
            match reply {
                Ok(reply) => return Ok(reply),
                Err(CallError::Server(error))
                    if error.code == "TRYAGAIN"
                        && clock::boot_millis() < deadline_ms
                        && !self.is_stop_requested() =>
                {
                    // The last query may have been dropped before its reply.
                    observer = AdminClient::connect(&self.args.admin).await?;
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                Err(CallError::Server(error)) if matches!(&*error.code, "TRYAGAIN" | "ABORTED") => {
                    let reason = error.message;
                    return Err(CliError::Failed(format!("nothing was changed: {reason}")));
                }
                Err(error) => return Err(unknown_outcome(namenode.explain(&command, error))),
            }
        }
    }

    fn is_stop_requested(&self) -> bool {
        self.stop.as_ref().is_some_and(StopRequest::is_requested)
    }

    /// Shows the progress of the switch, and cancels the switch after Ctrl-C. Returns only if the NameNode does not answer.
    async fn observe(&self, namenode: &mut AdminClient) -> CliResult<Infallible> {
        let mut reporter = ProgressReporter::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.is_stop_requested() {
                namenode.call(&["CANCELSWITCH", &self.args.db.to_string()]).await?;
            }
            let SwitchProgress { switch, copied_permille } = namenode.query(&["SWITCH"]).await?;
            let text = match switch.map(|it| it.phase) {
                Some(SwitchPhase::Measuring) => "measuring the database".to_owned(),
                Some(SwitchPhase::Copying) => format!("copied {} %", copied_permille / 10),
                Some(SwitchPhase::Pausing | SwitchPhase::Closed) | None => "finishing".to_owned(),
            };
            reporter.show(copied_permille.into(), 1000, &text);
        }
    }
}
