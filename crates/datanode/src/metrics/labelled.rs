//! Figures with labels: of the node as a whole, and of each database.

use annulet_commands::{Mode, REDIS_VERSION};
use annulet_net::process;
use annulet_resp::metrics::{Exposition, Kind, Lines};

use super::Figures;
use crate::slot_figures::Database;

/// Appends one line for each database that holds keys.
pub(super) fn write_databases(figures: &Figures, lines: &mut Lines) {
    for (name, Database { keys, expires }) in databases(figures) {
        lines.line(&name, format_args!("keys={keys},expires={expires},avg_ttl=0"));
    }
}

/// Returns the databases that have keys, with their names in INFO.
fn databases(figures: &Figures) -> impl Iterator<Item = (String, Database)> {
    let named = figures.slots().databases.iter().copied().enumerate();
    named
        .filter(|(_, database)| database.keys > 0)
        .map(|(number, database)| (format!("db{number}"), database))
}

/// Appends all figures with labels.
pub(super) fn write_samples(figures: &Figures, exposition: &mut Exposition) {
    write_instance(figures, exposition);
    exposition.family("redis_db_keys", Kind::Gauge, "Keys of a database");
    for (db, Database { keys, .. }) in databases(figures) {
        exposition.sample("redis_db_keys", &[("db", &db)], keys as f64);
    }
    exposition.family("redis_db_keys_expiring", Kind::Gauge, "Keys with an expiry time");
    for (db, Database { expires, .. }) in databases(figures) {
        exposition.sample("redis_db_keys_expiring", &[("db", &db)], expires as f64);
    }
}

/// Appends facts that are not numbers, as the labels of a sample that is always 1.
fn write_instance(figures: &Figures, exposition: &mut Exposition) {
    let node = &figures.node;
    let (id, port, process_id) =
        (node.me().id.to_string(), figures.port.to_string(), process::id().to_string());
    let labels = [
        ("role", "master"),
        ("redis_version", REDIS_VERSION),
        ("redis_mode", Mode::Standalone.name()),
        ("os", &process::operating_system()),
        ("maxmemory_policy", node.memory.policy().name()),
        ("tcp_port", &port),
        ("run_id", &node.run_id),
        ("process_id", &process_id),
        ("annulet_version", env!("CARGO_PKG_VERSION")),
        ("node_id", &id),
    ];
    exposition.family("redis_instance_info", Kind::Gauge, "Facts on the node");
    exposition.sample("redis_instance_info", &labels, 1.0);
}
