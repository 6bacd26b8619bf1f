//! Formats the status of the cluster for one screen.

use annulet_cluster::coordinator::{
    DatabaseRow, FaultTolerance, KeyTotal, MigrationProgress, NodeLoss, NodeRow, ReplicationStatus,
    SILENCE_MS, Status, describe_age,
};
use annulet_cluster::message::{HotKey, MemberState, Traffic};
use annulet_ring::{SLOT_COUNT, ShardedDatabases};

use crate::output::{Cell, Colour, Style, Table, count, number_list, percent, size, used_of};

/// Width of the progress bar of a resize.
const GAUGE_CELLS: u64 = 30;

/// Returns the output of `annulet status`.
pub(super) fn render(status: &Status, nodes: &[NodeRow], style: Style) -> String {
    let mut text = format!(
        "cluster {}  topology version {}  NameNode generation {}\n",
        status.cluster_id, status.version, status.generation
    );
    match status.namenodes.as_slice() {
        [] => {}
        [leader] => text += &format!("leader {leader}  no stand-by\n"),
        [leader, standbys @ ..] => {
            text += &format!("leader {leader}  stand-by {}\n", standbys.join(", "))
        }
    }
    if status.settled {
        text += &format!("{}\n", style.paint("settled", Colour::Green));
    } else {
        text += &format!("{}\n", style.paint("not settled", Colour::Yellow));
        for reason in &status.reasons {
            text += &format!("  - {reason}\n");
        }
    }
    for warning in &status.warnings {
        text += &format!("{} {warning}\n", style.paint("warning:", Colour::Yellow));
    }
    for loss in &status.losses {
        let is_failover = loss.is_failover();
        let is_async = is_failover && loss.had_async_replicas;
        let caveat = if is_async { "; its latest async writes may be lost" } else { "" };
        let label = match is_failover {
            true => style.paint("failover:", Colour::Yellow),
            false => style.paint("lost:", Colour::Red),
        };
        text += &format!("{label} {}{caveat}\n", describe_loss(loss));
    }
    if status.moves.planned + status.moves.under_way > 0 {
        text += &format!("\n{}\n", resize(&status.moves, style));
    }
    // With a stale store the NameNode accepts no node, so it knows neither their slots nor their keys.
    if nodes.is_empty() || status.is_store_stale {
        return text;
    }
    text += &format!(
        "\n{}\n{}, {} of {SLOT_COUNT} slots served, {}\n",
        table(nodes, style),
        count(status.members as u64, "member"),
        status.slots_assigned.min(SLOT_COUNT.saturating_sub(status.replication.unavailable_slots)),
        describe_keys(status.keys, nodes)
    );
    text += &match status.sharded_databases {
        ShardedDatabases::ALL => "all databases are sharded\n".to_owned(),
        ShardedDatabases::NONE => "no database is sharded\n".to_owned(),
        one if one.bits().is_power_of_two() => format!("database {one} is sharded\n"),
        several => format!("databases {several} are sharded\n"),
    };
    for note in &status.notes {
        text += &format!("note: {note}\n");
    }
    if status.replication.replicas > 0 {
        text += &format!("{}\n", describe_replication(&status.replication));
    }
    let replicas = status.replication.replicas;
    if let Some(line) =
        status.fault_tolerance.as_ref().and_then(|it| describe_tolerance(it, replicas))
    {
        text += &format!("{line}\n");
    }
    text += &describe_traffic(&status.traffic);
    if !status.traffic.hot_keys.is_empty() {
        text += &format!("\n{}", hot_keys(&status.traffic.hot_keys, style));
    }
    if nodes.iter().any(|node| node.load.compression.is_some()) {
        text += &format!("\n{}", compression(nodes, style));
    }
    if nodes.iter().any(|node| node.load.spill.is_some()) {
        text += &format!("\n{}", spill_files(nodes, style));
    }
    if !status.databases.is_empty() {
        text += &format!("\n{}", databases(&status.databases, style));
    }
    if !status.settings.is_empty() {
        text += "\ncluster settings (to undo one: CONFIG SET name default; after a restart, a node's own file and flags override these)\n";
        for (name, value) in &status.settings {
            text += &format!("  {name} = {value:?}\n");
        }
    }
    text
}

/// Returns the keys and the memory of all nodes.
fn describe_keys(total: Option<KeyTotal>, nodes: &[NodeRow]) -> String {
    let Some(total) = total else { return "the keys are not counted yet".to_owned() };
    let memory = size(nodes.iter().map(|it| it.load.memory_bytes).sum());
    let mut text = format!("{} in {memory}", count(total.count, "key"));
    let unconfirmed =
        nodes.iter().filter(|it| !it.connected).filter_map(NodeRow::counted_keys).sum();
    if unconfirmed > 0 {
        text += &format!(", including {} on nodes that do not answer", count(unconfirmed, "key"));
    }
    match total.age_ms.div_ceil(1000) {
        0 => text,
        seconds => format!(
            "{text}\nthe total of keys is {seconds} s old, because some nodes have not counted their slots yet"
        ),
    }
}

/// Returns one line on the reads and one on the bytes between zones, if there are any.
fn describe_traffic(traffic: &Traffic) -> String {
    let mut text = String::new();
    let reads = traffic.reads_per_second;
    if reads > 0 {
        text += &format!(
            "{}/s: {} coalesced, {} from near caches\n",
            count(reads, "read"),
            percent(traffic.coalesced_reads_per_second, reads),
            percent(traffic.near_cache_hits_per_second, reads)
        );
    }
    if traffic.cross_zone_bytes_per_second > 0 {
        text += &format!("{}/s between zones\n", size(traffic.cross_zone_bytes_per_second));
    }
    text
}

/// Returns the table of the hottest keys.
fn hot_keys(keys: &[HotKey], style: Style) -> String {
    Table::of(keys)
        .right("COMMANDS/S", |it| it.commands_per_second)
        .left("OWNER", |it| &it.node)
        .left("DB", |it| it.db)
        .left("HOT KEY", |it| &it.key)
        .render(style)
}

/// Returns how many copies the slots have, and how far behind they are.
fn describe_replication(status: &ReplicationStatus) -> String {
    let mut text =
        format!("{} of each slot, {}: ", count(status.replicas as u64, "replica"), status.mode);
    text += &match status.under_replicated_slots {
        0 if status.is_catching_up => "catching up".to_owned(),
        0 => "all in sync".to_owned(),
        slots => {
            format!(
                "{} under-replicated (minimum {} in sync)",
                count(slots as u64, "slot"),
                status.in_sync_min
            )
        }
    };
    if status.unavailable_slots > 0 {
        text += &format!(", {} unavailable", count(status.unavailable_slots as u64, "slot"));
    }
    text + &format!(", lag {}", size(status.lag_bytes))
}

/// Returns what the loss of a machine would cost, unless the warnings say that, or the cluster is one machine without replicas.
fn describe_tolerance(tolerance: &FaultTolerance, replicas: usize) -> Option<&'static str> {
    match (tolerance.machines, replicas) {
        (..=1, 0) => None,
        (..=1, _) => Some(
            "all copies are on one machine: they survive the end of a process, not of the machine",
        ),
        (_, 0) => Some(
            "no replicas: if a machine fails, its keys are lost, or unavailable until it returns",
        ),
        _ if !tolerance.single_points_of_failure.is_empty() => None,
        _ if tolerance.zones > 1 => Some("survives the loss of any one machine or zone"),
        _ => Some("survives the loss of any one machine"),
    }
}

/// Returns which node died when, and what it held.
fn describe_loss(loss: &NodeLoss) -> String {
    let ago = describe_age(loss.seconds_ago);
    if loss.is_failover() {
        return format!("{} died {ago} ago; no slot was lost", loss.node);
    }
    let keys =
        loss.keys.map_or("all keys".to_owned(), |keys| format!("about {}", count(keys, "key")));
    let slots = count(loss.slots as u64, "slot");
    if loss.is_awaited {
        return format!(
            "{keys} in {slots} of the silent node {} were given up {ago} ago",
            loss.node
        );
    }
    let mut text = format!("{} died {ago} ago", loss.node);
    if loss.slots > 0 {
        text += &format!(" with {keys} in {slots}");
    }
    if loss.stale_slots > 0 {
        text += &format!("; {} went back to an older copy", count(loss.stale_slots as u64, "slot"));
    }
    if !loss.databases.is_empty() {
        text += &format!("; unsharded databases: {}", number_list(loss.databases.iter().copied()));
    }
    text
}

/// Returns one row for each node that has compressed values.
fn compression(nodes: &[NodeRow], style: Style) -> String {
    Table::of(nodes.iter().filter_map(|node| Some((&node.id, node.load.compression.as_ref()?))))
        .left("COMPRESSING NODE", |(id, _)| id)
        .right("VALUES", |(_, stats)| stats.values)
        .right("MEMORY SAVED", |(_, stats)| size(stats.saved_bytes))
        .right("CPU TIME", |(_, stats)| format!("{:.1} s", stats.cpu_ms as f64 / 1000.0))
        .render(style)
}

/// Returns one row for each node that spills values.
fn spill_files(nodes: &[NodeRow], style: Style) -> String {
    Table::of(nodes.iter().filter_map(|node| Some((&node.id, node.load.spill.as_ref()?))))
        .left("SPILLING NODE", |(id, _)| id)
        .right("VALUES", |(_, stats)| stats.values)
        .right("ON DISK", |(_, stats)| used_of(stats.disk_bytes, stats.disk_bytes_max))
        .right("DISK READS", |(_, stats)| stats.reads)
        .right("READ P99", |(_, stats)| format!("{:.2} ms", stats.read_p99_micros as f64 / 1000.0))
        .render(style)
}

/// Returns one row for each unsharded database that has keys, then one row for the empty ones of each node.
fn databases(databases: &[DatabaseRow], style: Style) -> String {
    let (used, mut empty): (Vec<_>, Vec<_>) =
        databases.iter().partition(|row| row.load.keys > 0 || row.is_uncounted);
    empty.sort_by_key(|row| &row.node);
    let groups = used.chunks(1).chain(empty.chunk_by(|one, next| one.node == next.node));
    let if_counted = |row: &DatabaseRow, text| if row.is_uncounted { "?".to_owned() } else { text };
    Table::of(groups.map(|group| (group[0], group)))
        .left("UNSHARDED DB", |(_, group)| number_list(group.iter().map(|it| it.load.db)))
        .left("NODE", |(row, _)| &row.node)
        .right("KEYS", |(row, _)| if_counted(row, row.load.keys.to_string()))
        .right("MEMORY", |(row, _)| if_counted(row, size(row.load.bytes)))
        .right("OF MAXMEMORY", |(row, _)| {
            if_counted(row, percent(row.load.bytes, row.memory_bytes_max))
        })
        .render(style)
}

/// Returns the progress of the resize.
fn resize(moves: &MigrationProgress, style: Style) -> String {
    let done = moves.done as u64;
    let total = moves.total as u64;
    let mut text = format!(
        "migrating  {}  {}  {done} of {}, {} in progress",
        style.gauge(done, total, GAUGE_CELLS),
        percent(done, total),
        count(total, "slot"),
        moves.under_way
    );
    if moves.bytes_per_second > 0 {
        let keys = count(moves.keys_per_second, "key");
        text += &format!(", {keys} and {} a second", size(moves.bytes_per_second));
    }
    if let Some(seconds) = moves.seconds_left {
        text += &format!(", about {seconds} s left");
    }
    text
}

/// Returns one row per node, 80 columns wide at most for usual names. Weights are shown only when they differ, since
/// they explain different numbers of slots.
fn table(nodes: &[NodeRow], style: Style) -> String {
    let mut table = Table::of(nodes).left("NODE", |it| &it.id).left("STATE", state);
    if nodes.windows(2).any(|pair| pair[0].weight != pair[1].weight) {
        table = table.right("WEIGHT", |it| it.weight);
    }
    table = table.right("SLOTS", |it| it.slots);
    if nodes.iter().any(|node| node.replica_slots > 0) {
        table = table.right("REPLICAS", |it| it.replica_slots);
    }
    table
        .right("KEYS", |it| it.counted_keys().map_or("?".to_owned(), |keys| keys.to_string()))
        .right("MEMORY", |it| used_of(it.load.memory_bytes, it.load.memory_bytes_max))
        .right("EVICTED", |it| it.load.evicted_keys)
        .right("CLIENTS", |it| it.load.connections)
        .render(style)
}

/// Returns the state of a node, highlighted if the NameNode does not hear from it or it is unhealthy.
fn state(node: &NodeRow) -> Cell {
    let state = node.state.as_str();
    if !node.connected {
        return Cell::coloured(format!("{state}, no link"), Colour::Red);
    }
    if node.heartbeat_age_ms.is_some_and(|age_ms| age_ms > SILENCE_MS) {
        return Cell::coloured("silent", Colour::Red);
    }
    if node.is_demoted {
        return Cell::coloured("demoted", Colour::Red);
    }
    if node.problem.is_some() {
        return Cell::coloured("unhealthy", Colour::Red);
    }
    let colour = match node.state {
        MemberState::Active => Colour::Green,
        MemberState::Joining | MemberState::Draining => Colour::Yellow,
        MemberState::Drained => Colour::Dim,
    };
    Cell::coloured(state, colour)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(rows: &[(&str, &str, u64, u32, bool)]) -> Vec<NodeRow> {
        let node = |(id, state, slots, weight, connected): &(&str, &str, u64, u32, bool)| {
            serde_json::from_value(serde_json::json!({
                "id": id, "state": state, "slots": slots, "keys": slots / 8, "memory_bytes": slots * 100,
                "memory_bytes_max": 1 << 30, "evicted_keys": 7, "counted_slots": slots,
                "connections": 2, "heartbeat_age_ms": 12, "connected": connected, "weight": weight, "pid": 1,
                "incarnation": "00", "client": id, "cluster": "", "peer": "", "drain": "",
            }))
            .expect("a row")
        };
        rows.iter().map(node).collect()
    }

    fn status(reasons: &[&str], moves: serde_json::Value) -> Status {
        serde_json::from_value(serde_json::json!({
            "settled": reasons.is_empty(), "reasons": reasons, "cluster_id": "c0ffee", "version": 9,
            "generation": 1, "members": 2, "slots_assigned": 16384, "moves": moves,
            "keys": {"count": 2048, "age_ms": 0},
        }))
        .expect("a status")
    }

    #[test]
    fn a_settled_cluster_fits_on_a_few_narrow_lines() {
        let still = serde_json::json!({"planned": 0, "under_way": 0, "done": 0, "total": 0});
        let nodes = nodes(&[
            ("127.0.0.1:7001", "active", 8192, 100, true),
            ("127.0.0.1:7002", "active", 8192, 100, true),
        ]);
        assert_eq!(
            render(&status(&[], still), &nodes, Style::PLAIN),
            "cluster c0ffee  topology version 9  NameNode generation 1\n\
             settled\n\n\
             NODE            STATE   SLOTS  KEYS              MEMORY  EVICTED  CLIENTS\n\
             127.0.0.1:7001  active   8192  1024  800 KiB of 1.0 GiB        7        2\n\
             127.0.0.1:7002  active   8192  1024  800 KiB of 1.0 GiB        7        2\n\n\
             2 members, 16384 of 16384 slots served, 2048 keys in 1.6 MiB\n\
             database 0 is sharded\n"
        );
    }

    #[test]
    fn a_stale_store_shows_its_reason_and_no_numbers_of_slots_or_keys() {
        let still = serde_json::json!({"planned": 0, "under_way": 0, "done": 0, "total": 0});
        let status = Status { is_store_stale: true, ..status(&["the store is stale"], still) };
        let nodes = nodes(&[("127.0.0.1:7001", "active", 16384, 100, false)]);
        let text = render(&status, &nodes, Style::PLAIN);
        assert!(text.ends_with("  - the store is stale\n"), "{text}");
    }

    #[test]
    fn a_node_whose_heartbeats_have_stopped_is_not_shown_as_active() {
        let mut nodes = nodes(&[("a", "active", 16384, 100, true)]);
        nodes[0].heartbeat_age_ms = Some(SILENCE_MS + 1);
        assert!(table(&nodes, Style::PLAIN).contains("a     silent"));
    }

    #[test]
    fn many_keys_and_long_addresses_fit_into_80_columns() {
        let mut nodes = nodes(&[("10.10.10.10:7001", "active", 16384, 100, true)]);
        let load = &mut nodes[0].load;
        (load.keys, load.memory_bytes, load.evicted_keys) = (123_456_789, 777 << 20, 1_234_567);
        for line in table(&nodes, Style::PLAIN).lines() {
            assert!(line.len() <= 80, "{line}");
        }
    }

    #[test]
    fn a_resize_shows_how_far_it_is_who_is_silent_and_why_shares_differ() {
        let moves = serde_json::json!({
            "planned": 3, "under_way": 1, "done": 2, "total": 6,
            "keys_per_second": 900_000, "bytes_per_second": 78_000_000, "seconds_left": 4,
        });
        let nodes = nodes(&[
            ("a:7001", "active", 12288, 200, true),
            ("b:7001", "joining", 4096, 100, true),
            ("c:7001", "active", 0, 100, false),
        ]);
        let status = status(&["b:7001 is joining", "4 slots still to migrate"], moves);
        assert_eq!(
            render(&status, &nodes, Style::PLAIN),
            "cluster c0ffee  topology version 9  NameNode generation 1\n\
             not settled\n\
             \x20 - b:7001 is joining\n\
             \x20 - 4 slots still to migrate\n\n\
             migrating  [##########....................]  33.3 %  2 of 6 slots, 1 in progress, \
             900000 keys and 74.4 MiB a second, about 4 s left\n\n\
             NODE    STATE            WEIGHT  SLOTS  KEYS              MEMORY  EVICTED  CLIENTS\n\
             a:7001  active              200  12288  1536  1.2 MiB of 1.0 GiB        7        2\n\
             b:7001  joining             100   4096   512  400 KiB of 1.0 GiB        7        2\n\
             c:7001  active, no link     100      0     0      0 B of 1.0 GiB        7        2\n\n\
             2 members, 16384 of 16384 slots served, 2048 keys in 1.6 MiB\n\
             database 0 is sharded\n"
        );
    }

    #[test]
    fn older_copies_are_a_loss_and_the_keys_of_a_silent_node_are_marked() {
        let still = serde_json::json!({"planned": 0, "under_way": 0, "done": 0, "total": 0});
        let mut status = status(&[], still);
        let loss = serde_json::json!({"node": "b", "seconds_ago": 1, "slots": 0, "stale_slots": 7, "databases": []});
        status.losses.push(serde_json::from_value(loss).expect("a loss"));
        let text = render(&status, &nodes(&[("a", "active", 16384, 100, false)]), Style::PLAIN);
        assert!(
            text.contains("lost: b died 1 s ago; 7 slots went back to an older copy\n"),
            "{text}"
        );
        assert!(text.contains(", including 2048 keys on nodes that do not answer"), "{text}");
    }

    #[test]
    fn a_failover_looks_like_no_loss_before_its_keys_are_counted_and_after_replicas_are_turned_off()
    {
        let still = serde_json::json!({"planned": 0, "under_way": 0, "done": 0, "total": 0});
        let mut status = status(&[], still);
        let loss = serde_json::json!({"node": "b", "seconds_ago": 1, "slots": 0, "databases": [], "had_async_replicas": true});
        status.losses.push(serde_json::from_value(loss).expect("a loss"));
        let mut nodes = nodes(&[("a", "active", 16384, 100, true)]);
        nodes[0].load.keys = 1024;
        status.keys = Some(KeyTotal { count: 2048, age_ms: 300 });
        let text = render(&status, &nodes, Style::PLAIN);
        assert!(
            text.contains("failover: b died 1 s ago; no slot was lost; its latest async"),
            "{text}"
        );
        assert!(text.contains(", 2048 keys in 1.6 MiB\nthe total of keys is 1 s old"), "{text}");
    }

    #[test]
    fn a_warning_stands_below_settled() {
        let still = serde_json::json!({"planned": 0, "under_way": 0, "done": 0, "total": 0});
        let mut status = status(&[], still);
        status.warnings.push("a:7001 cannot reach b:7001".to_owned());
        let text = render(&status, &[], Style::PLAIN);
        assert!(text.ends_with("settled\nwarning: a:7001 cannot reach b:7001\n"), "{text}");
    }

    #[test]
    fn one_line_says_what_the_loss_of_a_machine_costs_unless_there_is_one_without_replicas() {
        let line = |machines, zones, replicas| {
            let tolerance =
                FaultTolerance { machines, zones, single_points_of_failure: Vec::new() };
            describe_tolerance(&tolerance, replicas).unwrap_or_default()
        };
        assert_eq!(line(1, 0, 0), "");
        assert!(line(1, 0, 1).starts_with("all copies are on one machine"));
        assert!(line(3, 0, 0).starts_with("no replicas"));
        assert_eq!(line(3, 1, 1), "survives the loss of any one machine");
        assert_eq!(line(3, 3, 1), "survives the loss of any one machine or zone");
    }

    #[test]
    fn a_terminal_gets_colours_and_blocks_in_the_same_places() {
        let moves = serde_json::json!({"planned": 1, "under_way": 0, "done": 1, "total": 2});
        let nodes = nodes(&[("a:7001", "draining", 16384, 100, true)]);
        let text = render(&status(&["1 slot still to migrate"], moves), &nodes, Style::RICH);
        assert!(text.contains("\x1b[33mnot settled\x1b[0m"), "{text}");
        assert!(text.contains("\x1b[33mdraining\x1b[0m"), "{text}");
        let gauge = "█".repeat(15) + &"░".repeat(15);
        assert!(text.contains(&gauge), "{text}");
    }

    #[test]
    fn a_cluster_without_nodes_says_what_to_do() {
        let still = serde_json::json!({"planned": 0, "under_way": 0, "done": 0, "total": 0});
        let text = render(&status(&["no DataNode has joined yet"], still), &[], Style::PLAIN);
        assert!(text.ends_with("not settled\n  - no DataNode has joined yet\n"), "{text}");
    }
}
