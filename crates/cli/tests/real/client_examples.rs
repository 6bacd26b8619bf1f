//! Runs the examples in the documentation of the Rust client.
#![expect(dead_code, reason = "the `main` of each example")]

#[path = "../../../client/examples/blocking.rs"]
mod blocking;
#[path = "../../../client/examples/json.rs"]
mod json;
#[path = "../../../client/examples/quick_start.rs"]
mod quick_start;
#[path = "../../../client/examples/redis_rs.rs"]
mod redis_rs;
#[path = "../../../client/examples/scan.rs"]
mod scan;
#[path = "../../../client/examples/subscriber.rs"]
mod subscriber;
#[path = "../../../client/examples/transaction.rs"]
mod transaction;
#[path = "../../../client/examples/unsharded.rs"]
mod unsharded;

use crate::support::Cluster;

#[tokio::test]
async fn the_examples_of_the_client_library_run_twice() {
    let cluster = Cluster::start(3);
    let address = format!("redis://127.0.0.1:{}", cluster.ports()[1]);
    for _ in 0..2 {
        blocking::run(&address).await.expect("blocking");
        json::run(&address).await.expect("json");
        quick_start::run(&address).await.expect("quick_start");
        redis_rs::run(&address).await.expect("redis_rs");
        scan::run(&address).await.expect("scan");
        subscriber::run(&address).await.expect("subscriber");
        transaction::run(&address).await.expect("transaction");
        unsharded::run(&address).await.expect("unsharded");
    }
}

#[test]
fn the_readmes_show_examples_that_compile() {
    let example = include_str!("../../../client/examples/readme.rs");
    let (_, program) = example.split_once("\n\n").expect("a comment comes first");
    assert!(include_str!("../../../../README.md").contains(program));

    let example = include_str!("../../../client/examples/quick_start.rs");
    let (_, body) = example.split_once("Client::connect(address)").expect("it connects");
    assert!(include_str!("../../../client/README.md").contains(body));
}
