//! `annulet nodes`: addresses and load of every node.

use annulet_cluster::coordinator::NodeRow;

use crate::admin_client::AdminClient;
use crate::args::AdminArgs;
use crate::error::CliResult;
use crate::output::{Align, Style, Table, number_list, print, used_of};

pub(crate) async fn run(args: &AdminArgs) -> CliResult {
    let mut namenode = AdminClient::connect(args).await?;
    let document = namenode.query_json(&["NODES"]).await?;
    if args.json {
        return print(&document);
    }
    let nodes: Vec<NodeRow> = namenode.parse(&["NODES"], &document)?;
    match nodes.is_empty() {
        true if args.cluster.is_some() => print("no nodes; \"annulet status\" shows why"),
        true => print("no nodes; start one with \"annulet datanode\""),
        false => print(&render(&nodes, Style::of_stdout())),
    }
}

fn render(nodes: &[NodeRow], style: Style) -> String {
    let mut table = Table::new(&[
        ("NODE", Align::Left),
        ("STATE", Align::Left),
        ("SLOTS", Align::Right),
        ("KEYS", Align::Right),
        ("MEMORY", Align::Right),
        ("CLIENTS", Align::Right),
        ("HEARTBEAT", Align::Right),
        ("RELEASE", Align::Left),
        ("PID", Align::Right),
        ("CLIENT", Align::Left),
        ("CLUSTER", Align::Left),
        ("PEER", Align::Left),
        ("DRAIN", Align::Left),
        ("DATABASES", Align::Left),
    ]);
    for node in nodes {
        let heartbeat_age =
            node.heartbeat_age_ms.map_or("never".to_owned(), |age_ms| format!("{age_ms} ms"));
        table.row([
            node.id.clone(),
            node.state.as_str().to_owned(),
            node.slots.to_string(),
            node.counted_keys().map_or("?".to_owned(), |keys| keys.to_string()),
            used_of(node.load.memory_bytes, node.load.memory_bytes_max),
            node.load.connections.to_string(),
            heartbeat_age,
            node.release.clone(),
            node.pid.to_string(),
            node.addresses.client.clone(),
            abbreviate(&node.addresses.client, &node.addresses.cluster),
            abbreviate(&node.addresses.client, &node.addresses.peer),
            abbreviate(&node.addresses.client, &node.addresses.drain),
            number_list(node.load.databases.iter().map(|database| database.db)),
        ]);
    }
    table.render(style)
}

/// Returns `address`, or only its port when its host is that of `client`.
fn abbreviate(client: &str, address: &str) -> String {
    match (client.rsplit_once(':'), address.rsplit_once(':')) {
        (Some((host, _)), Some((same, port))) if host == same => format!(":{port}"),
        _ if address.is_empty() => "off".to_owned(),
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_shown_once_per_row() {
        assert_eq!(abbreviate("10.0.0.7:7001", "10.0.0.7:7101"), ":7101");
        assert_eq!(abbreviate("10.0.0.7:7001", "127.0.0.1:7301"), "127.0.0.1:7301");
    }
}
