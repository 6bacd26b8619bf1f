//! `annulet status`: shows the cluster on one screen, or waits until it is settled.

mod render;

use std::time::Duration;

use annulet_cluster::coordinator::{NodeRow, Status};
use annulet_net::clock;

use crate::admin_client::AdminClient;
use crate::args::{AdminArgs, StatusArgs};
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, Style, count, print};
use crate::supervisor::machine_state;

/// Pause between two requests of `--wait`; each probes every member.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn run(args: &StatusArgs) -> CliResult {
    if args.wait {
        return wait(args).await;
    }
    let mut namenode = AdminClient::connect(&args.admin).await?;
    let document = namenode.query_json(&["STATUS"]).await?;
    if args.admin.json {
        return print(&document);
    }
    let mut status: Status = namenode.parse(&["STATUS"], &document)?;
    if let Some(cluster) = args.admin.cluster.as_ref().filter(|it| it.uses_etcd()) {
        status.warnings.extend(machine_state::problems_of_others(cluster, &status.namenodes).await);
    }
    let nodes: Vec<NodeRow> = namenode.query(&["NODES"]).await?;
    print(&render::render(&status, &nodes, Style::of_stdout()))
}

/// Repeats the request until the cluster is settled, also while the NameNode cannot be reached.
async fn wait(args: &StatusArgs) -> CliResult {
    let deadline = clock::boot_millis().saturating_add(args.timeout.saturating_mul(1000));
    let mut namenode = None;
    let mut latest = LastPoll::Pending;
    let mut progress = ProgressReporter::new();
    loop {
        let left = Duration::from_millis(deadline.saturating_sub(clock::boot_millis()));
        match tokio::time::timeout(left, poll(&mut namenode, &args.admin)).await {
            Ok(Ok((status, document)))
                if status.settled
                    && args.members.is_none_or(|members| status.members == members)
                    && status.namenodes.len() >= expected_namenodes(args) =>
            {
                drop(progress);
                let members = count(status.members as u64, "member");
                let line = format!("settled: {members}, topology version {}", status.version);
                return print(if args.admin.json { &document } else { &line });
            }
            Ok(Ok((status, document))) => {
                latest = LastPoll::Unsettled { status: Box::new(status), document }
            }
            Ok(Err(error @ CliError::Usage(_))) => return Err(error),
            Ok(Err(error)) => {
                namenode = None;
                latest = LastPoll::Failed(error.to_string());
            }
            Err(_) => {}
        }
        let (done, total) = latest.moves();
        progress.show(done, total, &format!("waiting: {}", latest.reasons(args)));
        if clock::boot_millis() >= deadline {
            drop(progress);
            if let (LastPoll::Unsettled { document, .. }, true) = (&latest, args.admin.json) {
                print(document)?;
            }
            let machines = match (&latest, &args.admin.cluster) {
                (LastPoll::Unsettled { status, .. }, Some(cluster))
                    if status.namenodes.len() < expected_namenodes(args) =>
                {
                    format!("\n{}", machine_state::describe_machines(cluster).await)
                }
                _ => String::new(),
            };
            return Err(CliError::Failed(format!(
                "not settled within {} s: {}{machines}",
                args.timeout,
                latest.reasons(args)
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns for how many NameNodes `--wait` waits: for all three of `annulet server` if it waits for at least three members.
fn expected_namenodes(args: &StatusArgs) -> usize {
    let cluster = args.admin.cluster.as_ref().filter(|it| it.uses_etcd());
    let namenodes = cluster.map(|it| it.namenode_hosts().len());
    namenodes.filter(|it| args.members >= Some(*it)).unwrap_or(0)
}

/// The latest answer of the NameNode.
enum LastPoll {
    Pending,
    Failed(String),
    Unsettled { status: Box<Status>, document: String },
}

impl LastPoll {
    fn reasons(&self, args: &StatusArgs) -> String {
        match self {
            Self::Pending => "the NameNode has not answered".to_owned(),
            Self::Failed(error) => error.clone(),
            Self::Unsettled { status, .. }
                if status.settled && args.members == Some(status.members) =>
            {
                format!("{} of {} NameNodes run", status.namenodes.len(), expected_namenodes(args))
            }
            Self::Unsettled { status, .. } if status.settled => {
                let wanted = args.members.unwrap_or_default();
                format!("there are {}, not {wanted}", count(status.members as u64, "member"))
            }
            Self::Unsettled { status, .. } => status.reasons.join("; "),
        }
    }

    /// Returns how many slots have moved, and how many had to.
    fn moves(&self) -> (u64, u64) {
        match self {
            Self::Pending | Self::Failed(_) => (0, 0),
            Self::Unsettled { status, .. } => (status.moves.done as u64, status.moves.total as u64),
        }
    }
}

async fn poll(
    namenode: &mut Option<AdminClient>,
    admin: &AdminArgs,
) -> CliResult<(Status, String)> {
    let namenode = match namenode {
        Some(namenode) => namenode,
        None => namenode.insert(AdminClient::connect(admin).await?),
    };
    let document = namenode.query_json(&["STATUS"]).await?;
    Ok((namenode.parse(&["STATUS"], &document)?, document))
}
