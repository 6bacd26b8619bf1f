//! `annulet analyze`: shows what takes the memory, why reads miss, and what another node would gain.

use std::error::Error;
use std::time::Duration;

use annulet_client::Connection;
use annulet_cluster::analysis::{Analysis, MissShares, NodeAnalysis};
use annulet_cluster::coordinator::NodeRow;
use annulet_net::secret::Secret;
use annulet_net::tls::TlsContext;
use futures_util::future::join_all;

use crate::admin_client::AdminClient;
use crate::args::AdminArgs;
use crate::error::{CliError, CliResult};
use crate::output::{Style, Table, print, size};
use crate::secret;

/// How long a node may take to accept the connection, and to answer.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: &AdminArgs) -> CliResult {
    let nodes: Vec<NodeRow> = AdminClient::connect(args).await?.query(&["NODES"]).await?;
    let tls = args.tls.client_context()?;
    let secret = secret::for_admin_command(args.secret_file.as_deref())?;
    let secret = secret.ok_or_else(|| CliError::Failed(secret::ADVICE.to_owned()))?;
    let nodes = Vec::from_iter(nodes.into_iter().filter(|it| it.slots + it.replica_slots > 0));
    let queries = nodes.iter().map(|node| ask(&node.addresses.peer, &tls, &secret));
    let mut answers = Vec::new();
    let mut errors = Vec::new();
    for (node, answer) in nodes.iter().zip(join_all(queries).await) {
        let describe = |error| format!("Cannot ask {}: {error}.", node.addresses.peer);
        answers.push((node.id.clone(), answer.map_err(|it| errors.push(describe(it))).ok()));
    }
    if errors.len() == answers.len() {
        let reason = errors.pop().unwrap_or_else(|| "No node has slots.".to_owned());
        return Err(CliError::Failed(format!("no node has answered. {reason}")));
    }
    let mut analysis = Analysis::merge(&answers);
    analysis.notes.append(&mut errors);
    match args.json {
        true => print(&serde_json::json!(analysis).to_string()),
        false => print(&render(&analysis, Style::of_stdout())),
    }
}

/// Asks the node at this peer address for its analysis.
async fn ask(
    address: &str,
    tls: &TlsContext,
    secret: &Secret,
) -> Result<NodeAnalysis, Box<dyn Error>> {
    let stream = tls.connect(address, TIMEOUT).await?;
    let mut connection = Connection::over(stream).with_call_timeout(TIMEOUT);
    connection.prove(secret).await?;
    let reply = connection.call(&["ANALYSIS"]).await?;
    Ok(serde_json::from_slice(reply.as_bytes().ok_or("the reply is no JSON document")?)?)
}

fn render(analysis: &Analysis, style: Style) -> String {
    let ratio =
        |it: Option<f64>| it.map_or("unknown".to_owned(), |it| format!("{:.1} %", it * 100.0));
    let mut lines = vec![("hit ratio", ratio(analysis.hit_ratio))];
    if let Some(forecast) = &analysis.forecast {
        if forecast.nodes > 1 {
            lines.push(("  with one node less", ratio(forecast.one_node_less)));
        }
        lines.push(("  with one node more", ratio(forecast.one_node_more)));
        lines.push(("  with twice the memory", ratio(forecast.twice_the_memory)));
    }
    if let Some(MissShares { evicted, expired, deleted, unknown }) = analysis.misses {
        let [evicted, expired, deleted, unknown] =
            [evicted, expired, deleted, unknown].map(Some).map(share);
        let text =
            format!("{evicted} evicted, {expired} expired, {deleted} deleted, {unknown} unknown");
        lines.push(("misses", text));
    }
    let summary = lines.iter().map(|(name, value)| format!("{name:<25}{value}\n")).collect();

    let table = Table::of(&analysis.prefixes)
        .right("DB", |row| row.db.map(|db| db.to_string()).unwrap_or_default())
        .left("PREFIX", |row| row.prefix.as_deref().unwrap_or("all other keys"))
        .right("KEYS", |row| row.keys)
        .right("MEMORY", |row| size(row.memory_bytes))
        .right("SHARE", |row| share(Some(row.memory_share)))
        .right("COMMANDS/S", |row| row.commands_per_second)
        .right("CPU", |row| ratio(Some(row.cpu_share)))
        .right("NO TTL", |row| share(row.without_ttl_share))
        .right("HITS", |row| share(row.hit_ratio))
        .right("EVICTED", |row| share(row.misses.map(|it| it.evicted)))
        .right("EXPIRED", |row| share(row.misses.map(|it| it.expired)))
        .right("DELETED", |row| share(row.misses.map(|it| it.deleted)))
        .right("UNKNOWN", |row| share(row.misses.map(|it| it.unknown)));
    let mut parts: Vec<String> = vec![summary];
    parts.extend((!analysis.prefixes.is_empty()).then(|| table.render(style)));
    parts.push(analysis.notes.join("\n"));
    parts.join("\n")
}

fn share(fraction: Option<f64>) -> String {
    fraction.map_or("-".to_owned(), |it| format!("{:.0} %", it * 100.0))
}
