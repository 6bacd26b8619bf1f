//! Placement by load, with measured loads. The coordinator's tests cover the rules.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use annulet_ring::Slot;

use crate::support::cluster::{Cluster, text};
use crate::support::resp::request;
use crate::support::{Client, Value, wait};

/// Counts up in a database until `stop` is set, and checks every reply. The script is slow, so that the node is busier than this client.
fn count_up(port: u16, db: u8, stop: &AtomicBool) {
    const PIPELINE: usize = 50;
    const SCRIPT: &str = "for i = 1, 20000 do end return redis.call('INCR', KEYS[1])";
    let mut client = Client::connect(port);
    assert_eq!(client.call(&["SELECT", &db.to_string()]), Value::ok());
    let mut counts = 1..;
    while !stop.load(Relaxed) {
        client.send(&request(&["EVAL", SCRIPT, "1", "counter"]).repeat(PIPELINE)).expect("sent");
        for count in counts.by_ref().take(PIPELINE) {
            assert_eq!(client.read().expect("a reply"), Value::Integer(count));
        }
    }
}

#[test]
fn two_busy_unsharded_databases_of_one_node_end_up_on_two_nodes() {
    static STOP: AtomicBool = AtomicBool::new(false);
    let cluster = Cluster::start_alone_with(2, &[("ANNULET_DATANODE__THREADS", "1")]);
    let owner = |db| cluster.owners()[Slot::of_database(db).unwrap().index()].unwrap();
    let port = owner(1);
    let other_db = (2..16).find(|&db| owner(db) == port).unwrap();
    let set_interval = |value| {
        let reply =
            Client::connect(port).call(&["CONFIG", "SET", "load-rebalance-interval", value]);
        assert_eq!(reply, Value::ok());
    };
    let dry_run = || text(&cluster.annulet(&["rebalance", "--dry-run"]));
    let patience = Duration::from_secs(120);
    set_interval("0");
    let clients = [1, other_db].map(|db| std::thread::spawn(move || count_up(port, db, &STOP)));

    wait::until("a dry run shows the swap", patience, || dry_run().contains("in exchange for"));
    assert_eq!(owner(1), owner(other_db));
    set_interval("1000");
    wait::until("the databases are apart", patience, || owner(1) != owner(other_db));
    cluster.settle();
    cluster.assert_fair();
    // A dry run ignores the cooldown, so it shows whether the databases would stay apart without it.
    let verdict = wait::until_some("the load is known again", patience, || {
        Some(dry_run()).filter(|it| !it.contains("not known"))
    });
    assert!(verdict.contains("nothing to migrate"), "{verdict}");

    STOP.store(true, Relaxed);
    clients.into_iter().for_each(|client| client.join().expect("every reply was right"));
}
