//! `annulet nodes`: addresses and load of every node.

use annulet_cluster::coordinator::NodeRow;

use crate::admin_client::AdminClient;
use crate::args::AdminArgs;
use crate::error::CliResult;
use crate::output::{Style, Table, number_list, print, used_of};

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
    Table::of(nodes)
        .left("NODE", |it| &it.id)
        .left("STATE", |it| it.state.as_str())
        .right("SLOTS", |it| it.slots)
        .right("KEYS", |it| it.counted_keys().map_or("?".to_owned(), |keys| keys.to_string()))
        .right("MEMORY", |it| used_of(it.load.memory_bytes, it.load.memory_bytes_max))
        .right("CLIENTS", |it| it.load.connections)
        .right("HEARTBEAT", |it| {
            it.heartbeat_age_ms.map_or("never".to_owned(), |age_ms| format!("{age_ms} ms"))
        })
        .left("RELEASE", |it| &it.release)
        .right("PID", |it| it.pid)
        .left("CLIENT", |it| &it.addresses.client)
        .left("CLUSTER", |it| abbreviate(&it.addresses.client, &it.addresses.cluster))
        .left("PEER", |it| abbreviate(&it.addresses.client, &it.addresses.peer))
        .left("DRAIN", |it| abbreviate(&it.addresses.client, &it.addresses.drain))
        .left("DATABASES", |it| number_list(it.load.databases.iter().map(|database| database.db)))
        .render(style)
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
