//! Runs the examples in the documentation of the Rust client.
#![expect(dead_code, reason = "the `main` of each example")]

#[path = "../../../client/examples/blocking.rs"]
mod blocking;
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
    let address = cluster.namenode_address();
    for _ in 0..2 {
        blocking::run(&address).await.expect("blocking");
        redis_rs::run(&address).await.expect("redis_rs");
        scan::run(&address).await.expect("scan");
        subscriber::run(&address).await.expect("subscriber");
        transaction::run(&address).await.expect("transaction");
        unsharded::run(&address).await.expect("unsharded");
    }
}
