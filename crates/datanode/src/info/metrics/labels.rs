//! Metrics with labels: of the node as a whole, and of each database.

use annulet_commands::{Mode, REDIS_VERSION};
use annulet_net::process;
use annulet_resp::metrics::{Exposition, InfoWriter, Kind};
use annulet_ring::DATABASES;

use super::MetricsSnapshot;
use crate::state::slots::slot_stats::KeyCounts;

/// Appends one line for each database that holds keys.
pub(super) fn write_databases(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (name, KeyCounts { keys, expires }) in databases(snapshot) {
        lines.line(&name, format_args!("keys={keys},expires={expires},avg_ttl=0"));
    }
}

/// Returns the databases that have keys, with their names in INFO. Of a sharded database only this node's part is counted.
fn databases(snapshot: &MetricsSnapshot) -> impl Iterator<Item = (String, KeyCounts)> {
    let sharded = snapshot.node.memory.commands.databases.sharded();
    (0..DATABASES).filter_map(move |number| {
        let counts = match sharded.contains(number) {
            true => snapshot.slots().sharded[usize::from(number)],
            false => snapshot.unsharded().counts[usize::from(number)]?,
        };
        (counts.keys > 0).then(|| (format!("db{number}"), counts))
    })
}

/// Appends all metrics with labels.
pub(super) fn write_samples(snapshot: &MetricsSnapshot, exposition: &mut Exposition) {
    write_instance(snapshot, exposition);
    write_hot_keys(snapshot, exposition);
    write_forecast(snapshot, exposition);
    let mut write_keys = |name, help, count: fn(KeyCounts) -> u64| {
        exposition.family(name, Kind::Gauge, help);
        for (db, database) in databases(snapshot) {
            exposition.sample(name, &[("db", &db)], count(database) as f64);
        }
    };
    write_keys("redis_db_keys", "Keys of a database on this node", |it| it.keys);
    write_keys("redis_db_keys_expiring", "Keys with an expiry time", |it| it.expires);
    let name = "annulet_unsharded_db_bytes";
    exposition.family(name, Kind::Gauge, "Memory of an unsharded database on this node");
    let databases = snapshot.node.stats.databases.lock().clone();
    for database in databases {
        exposition.sample(name, &[("db", &format!("db{}", database.db))], database.bytes as f64);
    }
}

/// Appends the rates of this node's hottest keys. The keys are named only if the setting `metrics-key-names` allows that, and the
/// cluster has no password: this port asks for none. A node without a lease may not have heard of a new password.
fn write_hot_keys(snapshot: &MetricsSnapshot, exposition: &mut Exposition) {
    let name = "annulet_hot_key_commands_per_second";
    exposition.family(name, Kind::Gauge, "Estimated commands on the hottest keys of this node");
    let shows_names = snapshot.node.acl.is_open()
        && snapshot.node.network.lease.is_valid()
        && snapshot.node.settings.current.lock().metrics_key_names;
    let keys = snapshot.node.stats.traffic.lock().hot_keys.clone();
    for (rank, key) in (1_u8..).zip(keys) {
        let labels = [
            ("rank", &*rank.to_string()),
            ("db", &format!("db{}", key.db)),
            ("slot", &key.slot.to_string()),
            ("key", if shows_names { &key.key } else { "" }),
        ];
        exposition.sample(name, &labels, key.commands_per_second as f64);
    }
}

/// Appends the recent reads of this node, and how many of them would hit in clusters of other sizes. An unknown number is NaN, so that
/// a sum over the nodes is unknown too.
fn write_forecast(snapshot: &MetricsSnapshot, exposition: &mut Exposition) {
    let forecast = snapshot.node.memory.analysis.forecast.lock().clone();
    let name = "annulet_forecast_reads";
    exposition.family(
        name,
        Kind::Gauge,
        "Lookups per second, as the weight of this node in the forecast",
    );
    exposition.sample(name, &[], forecast.reads);
    let name = "annulet_forecast_hits";
    let help = "How many of those lookups would hit in a cluster of this size; NaN if unknown";
    exposition.family(name, Kind::Gauge, help);
    for (size, hits) in [
        ("present", Some(forecast.hits)),
        ("one_node_less", forecast.hits_with_nodes(-1)),
        ("one_node_more", forecast.hits_with_nodes(1)),
        ("twice_the_memory", forecast.hits_with_twice_the_memory()),
    ] {
        exposition.sample(name, &[("size", size)], hits.unwrap_or(f64::NAN));
    }
}

/// Appends facts that are not numbers, as the labels of a sample that is always 1.
fn write_instance(snapshot: &MetricsSnapshot, exposition: &mut Exposition) {
    let node = &snapshot.node;
    let id = node.topology.me().id.to_string();
    let port = snapshot.port.to_string();
    let process_id = process::id().to_string();
    let labels = [
        ("role", "master"),
        ("redis_version", REDIS_VERSION),
        ("redis_mode", Mode::Standalone.name()),
        ("os", &process::operating_system()),
        ("maxmemory_policy", node.memory.policy(snapshot.db.kind()).name()),
        ("tcp_port", &port),
        ("run_id", &node.lifecycle.run_id),
        ("process_id", &process_id),
        ("annulet_version", env!("CARGO_PKG_VERSION")),
        ("node_id", &id),
    ];
    exposition.family("redis_instance_info", Kind::Gauge, "Information about the node");
    exposition.sample("redis_instance_info", &labels, 1.0);
}
