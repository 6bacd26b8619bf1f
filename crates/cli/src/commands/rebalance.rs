//! `annulet rebalance`: moves slots so that every node has its share and none is overloaded, and shows the progress.

use std::time::Duration;

use annulet_cluster::coordinator::{RebalancePlan, SlotSwap, Status};
use annulet_net::clock;
use annulet_ring::SlotSet;

use crate::admin_client::AdminClient;
use crate::args::RebalanceArgs;
use crate::error::{CliError, CliResult};
use crate::output::{ProgressReporter, Style, Table, count, print};

/// Pause between two requests for the progress; each probes every member.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) async fn run(args: &RebalanceArgs) -> CliResult {
    let mut namenode = AdminClient::connect(&args.admin).await?;
    let mut command = vec!["REBALANCE".to_owned()];
    if args.dry_run {
        command.push("DRYRUN".to_owned());
    }
    for (node, weight) in &args.weight {
        command.extend(["WEIGHT".to_owned(), node.clone(), weight.to_string()]);
    }
    let command: Vec<&str> = command.iter().map(String::as_str).collect();
    let document = namenode.query_json(&command).await?;
    let rebalance: RebalancePlan = namenode.parse(&command, &document)?;
    match args.admin.json {
        true => print(&document)?,
        false => print(&render(&rebalance, args.dry_run, Style::of_stdout()))?,
    }
    if args.dry_run || rebalance.moves.is_empty() {
        return Ok(());
    }
    follow(args, &mut namenode, &rebalance.by_load.swaps).await
}

/// Shows the progress until nothing is left to move.
async fn follow(args: &RebalanceArgs, namenode: &mut AdminClient, swaps: &[SlotSwap]) -> CliResult {
    let began_ms = clock::boot_millis();
    let mut progress = ProgressReporter::new();
    loop {
        let ask = async |namenode: &mut AdminClient| namenode.query(&["STATUS"]).await;
        let status: Status = namenode.retry(&args.admin, "the rebalance", ask).await?;
        let left = status.moves.planned + status.moves.under_way;
        let seconds = (clock::boot_millis() - began_ms) as f64 / 1000.0;
        if left == 0 {
            drop(progress);
            let ask = async |namenode: &mut AdminClient| namenode.query(&["TOPOLOGY"]).await;
            check_swaps(swaps, &namenode.retry(&args.admin, "the rebalance", ask).await?)?;
            return match args.admin.json {
                true => Ok(()),
                false => print(&format!("balanced after {seconds:.1} s")),
            };
        }
        let done = status.moves.done as u64;
        let total = status.moves.total as u64;
        progress.show(done, total, &describe(&status));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Fails if a hot slot is still on its former owner in the `topology`. The NameNode does not retry an aborted move of a hot slot.
fn check_swaps(swaps: &[SlotSwap], topology: &serde_json::Value) -> CliResult {
    let ranges = topology["ranges"].as_array().map_or(&[][..], Vec::as_slice);
    for SlotSwap { hot_slot, from, to, .. } in swaps {
        let owned = ranges.iter().filter(|range| range["owner"] == from.as_str());
        let mut owned = owned.filter_map(|range| range["slots"].as_str()?.parse::<SlotSet>().ok());
        if owned.any(|slots| slots.contains(*hot_slot)) {
            return Err(CliError::Failed(format!(
                "slot {hot_slot} has not moved from {from} to {to}, because its migration was aborted; see the NameNode's log, and try again"
            )));
        }
    }
    Ok(())
}

/// Returns the progress, and the reasons for waiting.
fn describe(status: &Status) -> String {
    let done = status.moves.done;
    let total = count(status.moves.total as u64, "slot");
    format!("{done} of {total} migrated; waiting: {}", status.reasons.join("; "))
}

fn render(rebalance: &RebalancePlan, dry_run: bool, style: Style) -> String {
    let total: usize = rebalance.moves.iter().map(|transfer| transfer.slots).sum();
    let nodes = Table::of(&rebalance.nodes)
        .left("NODE", |node| &node.id)
        .right("WEIGHT", |node| node.weight)
        .right("SLOTS", |node| node.slots)
        .right("AFTER", |node| node.target)
        .right("CHANGE", |node| match node.target.abs_diff(node.slots) {
            0 => "-".to_owned(),
            change if node.target > node.slots => format!("+{change}"),
            change => format!("-{change}"),
        })
        .right("LOAD", |node| format!("{}%", node.load_percent))
        .right("BUSY", |node| format!("{}%", node.busy_percent));
    if rebalance.moves.is_empty() {
        let verdict = match &rebalance.by_load.obstacles[..] {
            [] => "balanced: every node has its share, nothing to migrate".to_owned(),
            obstacles => {
                format!("every node has its share, nothing to migrate\n{}", obstacles.join("\n"))
            }
        };
        return format!("{}\n{verdict}", nodes.render(style));
    }
    let moves = Table::of(&rebalance.moves)
        .left("FROM", |it| &it.from)
        .left("TO", |it| &it.to)
        .right("SLOTS", |it| it.slots);
    let slots = count(total as u64, "slot");
    let what = match dry_run {
        true => format!("{slots} would migrate; nothing was changed"),
        false => format!("{slots} to migrate"),
    };
    let swaps: String = rebalance.by_load.swaps.iter().map(|swap| format!("{swap}\n")).collect();
    format!("{}\n{}\n{swaps}{what}", nodes.render(style), moves.render(style))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rebalance(moves: serde_json::Value, after: [u32; 2]) -> RebalancePlan {
        let document = serde_json::json!({
            "nodes": [
                {"id": "127.0.0.1:7001", "weight": 100, "slots": 8192, "target": after[0]},
                {"id": "127.0.0.1:7002", "weight": 50, "slots": 8192, "target": after[1]},
            ],
            "moves": moves,
        });
        serde_json::from_value(document).expect("a rebalance")
    }

    #[test]
    fn a_dry_run_shows_shares_and_migrations_and_says_that_nothing_was_changed() {
        let moves = serde_json::json!([
            {"from": "127.0.0.1:7002", "to": "127.0.0.1:7001", "slots": 2731},
        ]);
        assert_eq!(
            render(&rebalance(moves, [10923, 5461]), true, Style::PLAIN),
            "NODE            WEIGHT  SLOTS  AFTER  CHANGE  LOAD  BUSY\n\
             127.0.0.1:7001     100   8192  10923   +2731    0%    0%\n\
             127.0.0.1:7002      50   8192   5461   -2731    0%    0%\n\
             \n\
             FROM            TO              SLOTS\n\
             127.0.0.1:7002  127.0.0.1:7001   2731\n\
             \n\
             2731 slots would migrate; nothing was changed"
        );
    }

    #[test]
    fn while_nothing_moves_the_reason_is_told() {
        let status = serde_json::json!({
            "settled": false, "cluster_id": "c", "version": 4, "generation": 1, "members": 2,
            "slots_assigned": 16384,
            "reasons": ["b has no link to this NameNode", "300 slots still to migrate"],
            "moves": {"planned": 236, "under_way": 64, "done": 100, "total": 400},
        });
        let status: Status = serde_json::from_value(status).expect("a status");
        assert_eq!(
            describe(&status),
            "100 of 400 slots migrated; waiting: b has no link to this NameNode; 300 slots still to migrate"
        );
    }

    #[test]
    fn a_cancelled_swap_is_an_error() {
        let swaps = serde_json::json!([{
            "from": "a", "to": "b", "hot_slot": 7, "cold_slot": 99, "from_percent": 90, "to_percent": 10, "slot_percent": 40,
        }]);
        let swaps: Vec<SlotSwap> = serde_json::from_value(swaps).expect("a swap");
        let topology = |owner| serde_json::json!({"ranges": [{"slots": "5-7", "owner": owner}]});
        assert!(check_swaps(&swaps, &topology("a")).is_err());
        assert!(check_swaps(&swaps, &topology("b")).is_ok());
    }

    #[test]
    fn a_balanced_cluster_says_so() {
        let text = render(&rebalance(serde_json::json!([]), [8192, 8192]), false, Style::PLAIN);
        assert!(text.ends_with("balanced: every node has its share, nothing to migrate"), "{text}");
    }
}
