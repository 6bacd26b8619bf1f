//! Tests a client whose database changes between sharded and unsharded.

use std::sync::{Arc, Mutex};

use annulet_client::{Client, Error, Slot};
use futures_util::FutureExt;

use crate::routing::slots;
use crate::support::namenode::whole;
use crate::support::{
    FakeNameNode, FakeNode, FakeResponse, cluster_of, options, send, storing, until, wire,
};

/// Publishes a mode of database 0, and waits until the client knows it. The nodes get client ports that refuse connections.
async fn set_mode(namenode: &FakeNameNode, client: &Client, is_sharded: bool) {
    set_mode_and_client_port(namenode, client, is_sharded, "127.0.0.1:1").await;
}

async fn set_mode_and_client_port(
    namenode: &FakeNameNode,
    client: &Client,
    is_sharded: bool,
    port: &str,
) {
    let known = client.topology();
    let nodes = Vec::from_iter(known.members().iter().map(|member| member.cluster.as_str()));
    let mut document = whole(known.version() + 1, &nodes);
    document["sharded_databases"] = if is_sharded { "all" } else { "none" }.into();
    (0..nodes.len()).for_each(|index| document["members"][index]["client"] = port.into());
    namenode.publish(&document, &document);
    until(|| client.topology().is_sharded(0) == is_sharded).await;
}

#[tokio::test]
async fn keys_in_several_slots_go_to_a_client_port_only_while_the_database_is_sharded() {
    let owner = FakeNode::start(storing()).await;
    let client_port = FakeNode::start(storing()).await;
    let (namenode, client) = cluster_of(&[&owner], options()).await;
    for (is_sharded, value) in [(false, "1"), (true, "2")] {
        set_mode_and_client_port(&namenode, &client, is_sharded, &client_port.address).await;
        client.cmd(["MSET", "a", value, "b", value]).await.expect("one node");
    }
    assert_eq!(owner.heard(), ["MSET a 1 b 1"]);
    assert_eq!(client_port.heard(), ["MSET a 2 b 2"]);
}

#[tokio::test]
async fn a_write_does_not_overtake_a_write_from_before_the_switch() {
    let low = FakeNode::start(storing()).await;
    let high = FakeNode::start(|_| FakeResponse::Stall).await;
    let (namenode, client) = cluster_of(&[&low, &high], options()).await;
    let mut first = Box::pin(client.set("a", "1"));
    let mut second = Box::pin(client.set("a", "2"));
    assert!(first.as_mut().now_or_never().is_none());
    until(|| high.heard().len() == 1).await;
    set_mode(&namenode, &client, false).await;
    assert!(second.as_mut().now_or_never().is_none());
    // These round trips give the client the opportunity to send the second write.
    options().connect([&namenode.address]).await.expect("a cluster");
    assert_eq!(client.stats().sent, 1);
    high.go_on();
    tokio::try_join!(first, second).expect("both writes");
    assert_eq!(low.heard(), ["SET a 2"]);
}

#[tokio::test]
async fn a_client_of_an_unsharded_database_follows_a_redirection_that_names_the_slot_of_the_key() {
    let owner = FakeNode::start(storing()).await;
    let moved = format!("-MOVED {} {}\r\n", Slot::of_key(b"a"), owner.address);
    let drained = FakeNode::start(move |_| send(moved.clone())).await;
    let (namenode, client) = cluster_of(&[&drained], options()).await;
    set_mode(&namenode, &client, false).await;
    for key in ["a", "b"] {
        client.set(key, "1").await.expect("the new owner");
    }
    assert_eq!(drained.heard(), ["SET a 1"]);
    assert_eq!(owner.heard(), ["SET a 1", "SET b 1"]);
}

#[tokio::test]
async fn datanodes_report_the_mode_until_the_namenode_is_back() {
    let itself = Arc::<Mutex<String>>::default();
    let owner = itself.clone();
    let node = FakeNode::start(move |asked| match asked.text().as_str() {
        "CLUSTER SLOTS" => slots(&owner.lock().expect("no panic")),
        _ => send(wire::bulk(b"annulet_sharded_databases:none\r\n")),
    });
    let node = node.await;
    *itself.lock().expect("no panic") = node.address.clone();
    let (namenode, client) = cluster_of(&[&node], options()).await;
    let address = namenode.address.clone();
    drop(namenode);
    until(|| !client.topology().is_sharded(0)).await;
    let _back = FakeNameNode::start_at(&address, &whole(1, &[&node.address])).await;
    until(|| client.topology().is_sharded(0)).await;
}

#[tokio::test]
async fn a_request_that_was_routed_for_the_old_mode_is_not_sent_after_the_switch() {
    let node = FakeNode::start(|_| FakeResponse::Stall).await;
    // The queue has room for one request, so the second write of the pipeline is added after the switch.
    let (namenode, client) = cluster_of(&[&node], options().queue_bytes(1)).await;
    let mut writes = Box::pin(client.pipeline().set("a", "1").set("a", "2").run());
    assert!(writes.as_mut().now_or_never().is_none());
    until(|| node.heard().len() == 1).await;
    set_mode(&namenode, &client, false).await;
    node.go_on();
    let results = writes.await;
    assert!(
        matches!(&results[..], [Ok(_), Err(Error::Server(it))] if it.code == "TRYAGAIN"),
        "{results:?}"
    );
    assert_eq!(node.heard(), ["SET a 1"]);
}
