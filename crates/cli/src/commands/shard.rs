//! `annulet shard N` and `annulet unshard N`: switch the mode of a database in a running cluster.

use std::time::Duration;

use annulet_client::{CallError, Value};
use annulet_cluster::coordinator::NodeRow;
use annulet_net::clock;

use super::program;
use crate::admin_client::AdminClient;
use crate::args::ShardArgs;
use crate::error::{CliError, CliResult};
use crate::output::{count, print};

/// How long a switch is repeated after `-TRYAGAIN`, in milliseconds.
const RETRY_MS_MAX: u64 = 30_000;
const RETRY_PAUSE: Duration = Duration::from_millis(250);

const SHARDED_RULES: &str = "  Its keys are spread over all nodes.
  MULTI is not atomic across slots, and a pipeline keeps its order only within a slot.
  Scripts and WATCH need keys with one {hash tag}.
  A full node follows maxmemory-policy, which evicts keys by default.";
const UNSHARDED_RULES: &str = "  Its keys live on one node, and have to fit there.
  Transactions and scripts are atomic with any keys, and a pipeline runs in order.
  A full node follows unsharded-maxmemory-policy, which refuses writes by default.";

pub(crate) async fn run(args: &ShardArgs, is_sharded: bool) -> CliResult {
    let verb = if is_sharded { "shard" } else { "unshard" };
    let db = args.db.to_string();
    let mut command = vec![verb, &db];
    command.extend(args.flush.then_some("flush"));
    let mut namenode = AdminClient::connect(&args.admin).await?;
    let deadline_ms = clock::boot_millis() + RETRY_MS_MAX;
    let reply = loop {
        match namenode.try_call(&command).await {
            Ok(reply) => break reply,
            Err(CallError::Server(error))
                if error.code == "TRYAGAIN" && clock::boot_millis() < deadline_ms =>
            {
                tokio::time::sleep(RETRY_PAUSE).await
            }
            Err(CallError::Server(error))
                if matches!(&*error.code, "TRYAGAIN" | "ABORTED" | "NOTEMPTY") =>
            {
                let mut text = format!("nothing was changed: {}", error.message);
                if error.code == "NOTEMPTY" {
                    text += &backup_recipe(&mut namenode, args, verb).await;
                }
                return Err(CliError::Failed(text));
            }
            Err(error) => {
                return Err(CliError::Failed(format!(
                    "{}\n\"annulet status\" shows which mode database {db} has now.",
                    namenode.explain(&command, error)
                )));
            }
        }
    };
    let Value::Integer(reply) = reply else {
        return Err(CliError::Failed(format!("unexpected reply from the NameNode to {verb}")));
    };
    // The reply is -1 if the database had that mode already.
    let deleted_keys = u64::try_from(reply).ok();
    let rules = if is_sharded { SHARDED_RULES } else { UNSHARDED_RULES };
    print(&match deleted_keys {
        _ if args.admin.json => serde_json::json!({
            "db": args.db,
            "sharded": is_sharded,
            "changed": deleted_keys.is_some(),
            "deleted_keys": deleted_keys.unwrap_or(0),
        })
        .to_string(),
        None => format!("database {db} is already {verb}ed; nothing was changed or deleted"),
        Some(0) => format!("database {db} is now {verb}ed\n{rules}"),
        Some(keys) => {
            format!("database {db} is now {verb}ed; {} deleted\n{rules}", count(keys, "key"))
        }
    })
}

/// Returns the commands that switch a database and keep its keys.
async fn backup_recipe(namenode: &mut AdminClient, args: &ShardArgs, verb: &str) -> String {
    let nodes: Vec<NodeRow> = namenode.query(&["NODES"]).await.unwrap_or_default();
    let node = nodes.first().map_or("HOST:PORT", |it| &it.addresses.client);
    let ShardArgs { db, admin, .. } = args;
    let room = match verb {
        "shard" => {
            "If a full cache evicts keys during the restore, that step needs --allow-evictions,\n\
             which works only if no value is larger than 1 MiB."
        }
        _ => "First check that the keys fit into the memory of one node.",
    };
    let annulet = program();
    let tls = admin.tls.command_line();
    let secret = admin
        .secret_file
        .as_ref()
        .map(|it| format!(" --secret-file {}", it.display()))
        .unwrap_or_default();
    format!(
        "\nTo delete its keys, add --flush. To keep them, back up, switch and restore.\n\
         {room}\n\
         If a step fails, go on from that step. Do not repeat the backup after the switch.\n\
         Stop the applications that use this database, and run:\n\
         \x20 test ! -e db{db}.rdb &&\n\
         \x20 {annulet} backup db{db}.rdb --db {db} --node {node}{tls} &&\n\
         \x20 {annulet} {verb} {db} --flush --namenode {}{secret}{tls} &&\n\
         \x20 {annulet} restore db{db}.rdb --db {db} --node {node}{tls}",
        admin.namenode
    )
}
