//! `annulet drain NODE`: drains a node and shows the progress.

use std::time::Duration;

use annulet_cluster::coordinator::{NodeRow, Status};
use annulet_cluster::message::MemberState;
use annulet_net::clock;

use crate::admin_client::{AdminClient, DepartureReason};
use crate::args::DrainArgs;
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, count, print};

/// Pause between two requests for the state of the node.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of requests without a change after which the NameNode is asked for the reason.
const POLLS_PER_STATUS: u32 = 5;

pub(crate) async fn run(args: &DrainArgs) -> CliResult {
    let mut namenode = AdminClient::connect(&args.admin).await?;
    let mut left = find(&args.node, &mut namenode).await?;
    if left.drain_evicts_bytes > 0 {
        let megabytes = left.drain_evicts_bytes.div_ceil(1_000_000);
        print_text(
            args,
            &format!(
                "the other nodes are full; unless the drain is refused, they will evict about {megabytes} MB of keys"
            ),
        )?;
    }
    request_drain(args, &left, &mut namenode).await?;
    let began_ms = clock::boot_millis();
    let slots = left.slots;
    print_json(args, MemberState::Draining.as_str(), slots)?;
    let mut progress = ProgressReporter::new();
    let mut idle_polls = 0;
    let mut stall = String::new();
    loop {
        let moved = slots.saturating_sub(left.slots) as u64;
        let text = format!("draining {}: {} left", left.id, count(left.slots as u64, "slot"));
        progress.show(moved, slots as u64, &format!("{text}{stall}"));
        tokio::time::sleep(POLL_INTERVAL).await;
        let what = format!("the drain of {}", left.id);
        let poll = async |namenode: &mut AdminClient| membership(&left, namenode).await;
        let now = namenode.retry(&args.admin, &what, poll).await?;
        let seconds = (clock::boot_millis() - began_ms) as f64 / 1000.0;
        let node = match now {
            Ok(node) => node,
            Err(departure) => {
                drop(progress);
                return report_departure(args, &left, departure, slots, seconds);
            }
        };
        match node.state {
            MemberState::Drained => {
                drop(progress);
                print_json(args, node.state.as_str(), node.slots)?;
                let text =
                    format!("{} holds no slots any more and stays up ({seconds:.1} s)", node.id);
                return print_text(args, &text);
            }
            MemberState::Draining if node.slots != left.slots => {
                print_json(args, node.state.as_str(), node.slots)?;
            }
            MemberState::Draining => {}
            MemberState::Joining | MemberState::Active => {
                // A NameNode that has started since does not know the reason.
                let reason =
                    node.drain_error.as_deref().unwrap_or("the NameNode's log has the reason");
                return Err(CliError::Failed(format!(
                    "the drain was aborted, and {} is {} again; {reason}",
                    node.id,
                    node.state.as_str()
                )));
            }
        }
        idle_polls = if node.slots == left.slots { idle_polls + 1 } else { 0 };
        if idle_polls > 0 && idle_polls % POLLS_PER_STATUS == 0 {
            // Nothing moves: the status says why. If the NameNode does not answer, continue with the node.
            if let Ok(status) = namenode.query::<Status>(&["STATUS"]).await {
                stall = stall_reason(&status, &node.id);
            }
        }
        left = node;
    }
}

/// Returns the reasons in the status for migrations from the node that were aborted.
fn stall_reason(status: &Status, id: &str) -> String {
    let about = format!("from {id} to ");
    let reasons = status.reasons.iter().find(|reason| reason.contains(&about));
    reasons.map_or_else(String::new, |reason| format!(": {reason}"))
}

/// Requests the drain. If the connection is lost before the answer, the drain may have begun.
async fn request_drain(args: &DrainArgs, node: &NodeRow, namenode: &mut AdminClient) -> CliResult {
    let command: &[&str] =
        if args.stay { &["DRAIN", &args.node, "STAY"] } else { &["DRAIN", &args.node] };
    let Err(error) = namenode.call(command).await else { return Ok(()) };
    if matches!(node.state, MemberState::Draining | MemberState::Drained) {
        return Err(error);
    }
    let what = format!("the drain of {}", node.id);
    let poll = async |namenode: &mut AdminClient| membership(node, namenode).await;
    match namenode.retry(&args.admin, &what, poll).await? {
        Ok(NodeRow { state: MemberState::Joining | MemberState::Active, .. }) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

/// Returns the node; for an unknown one the error lists the known ids.
async fn find(id: &str, namenode: &mut AdminClient) -> CliResult<NodeRow> {
    let nodes: Vec<NodeRow> = namenode.query(&["NODES"]).await?;
    if let Some(node) = nodes.iter().find(|node| node.id == id) {
        return Ok(node.clone());
    }
    let known: Vec<&str> = nodes.iter().map(|node| node.id.as_str()).collect();
    let known = if known.is_empty() {
        "there are none".to_owned()
    } else {
        format!("there are {}", known.join(", "))
    };
    Err(CliError::Failed(format!("unknown node {id}; {known}")))
}

/// The state of a node: the member, or how it has left.
type Membership = Result<NodeRow, DepartureReason>;

/// Asks for the state of this very process: a new one with the same id is not being drained.
async fn membership(node: &NodeRow, namenode: &mut AdminClient) -> CliResult<Membership> {
    let nodes: Vec<NodeRow> = namenode.query(&["NODES"]).await?;
    match nodes.into_iter().find(|row| row.incarnation == node.incarnation) {
        Some(row) => Ok(Ok(row)),
        None => namenode.departure(&node.incarnation).await.map(Err),
    }
}

/// Reports the end of a drain whose node is not a member any more: `left` is its last known state, `slots` the number
/// that it had.
fn report_departure(
    args: &DrainArgs,
    left: &NodeRow,
    departure: DepartureReason,
    slots: usize,
    seconds: f64,
) -> CliResult {
    let id = &left.id;
    match departure {
        DepartureReason::Left => {
            print_json(args, "gone", 0)?;
            let moved = count(slots as u64, "slot");
            print_text(args, &format!("{id} has left: {moved} migrated in {seconds:.1} s"))
        }
        DepartureReason::Died => {
            print_json(args, "dead", left.slots)?;
            Err(CliError::Failed(match left.slots {
                0 => format!("{id} died before it could leave; it held no slots any more"),
                _ => format!(
                    "{id} died while it drained; the keys of the slots it still had are lost, unless they have replicas"
                ),
            }))
        }
        DepartureReason::Unknown => Err(CliError::Failed(format!(
            "{id} is gone, and the NameNode does not remember whether it left or died"
        ))),
    }
}

/// Prints the progress for a program.
fn print_json(args: &DrainArgs, state: &str, slots: usize) -> CliResult {
    match args.admin.json {
        true => {
            print(&serde_json::json!({"id": args.node, "state": state, "slots": slots}).to_string())
        }
        false => Ok(()),
    }
}

/// Prints the result for people.
fn print_text(args: &DrainArgs, text: &str) -> CliResult {
    if args.admin.json { Ok(()) } else { print(text) }
}
