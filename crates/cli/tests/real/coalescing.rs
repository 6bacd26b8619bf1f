//! Read coalescing where it needs real threads. The simulator's scenarios cover the rest.

use std::time::Duration;

use crate::support::cluster::{Cluster, info};
use crate::support::resp::request;
use crate::support::{Client, Value, wait};

#[test]
fn coalesced_reads_count_as_one_call_each_also_on_a_busy_slot() {
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let total = |field| ports.iter().map(|port| info(*port, field)).sum::<u64>();
    let mut admin = Client::connect(ports[0]);
    assert_eq!(admin.call(&["SET", "key", "value"]), Value::ok());
    // The SET was forwarded exactly if the second node owns the key.
    let owner_index = info(ports[0], "annulet_forwarded_commands") as usize;
    let owner = ports[owner_index];
    let other = ports[1 - owner_index];
    let mut admin = Client::connect(owner);
    assert_eq!(admin.call(&["CONFIG", "SET", "busy-reply-threshold", "1"]), Value::ok());
    let mut caller = Client::connect(owner);
    caller.send(&request(&["EVAL", "while true do end", "1", "key"])).unwrap();
    wait::until("the slot is busy", Duration::from_secs(60), || {
        matches!(admin.call(&["STRLEN", "key"]), Value::Error(_))
    });

    let mut reader = Client::connect(other);
    let mut read_five_times = || {
        reader.send(&request(&["GET", "key"]).repeat(5)).unwrap();
        [(); 5].map(|()| reader.read().expect("a reply"))
    };
    assert!(
        read_five_times()
            .iter()
            .all(|it| matches!(it, Value::Error(error) if error.starts_with("BUSY")))
    );
    assert_eq!(admin.call(&["SCRIPT", "KILL"]), Value::ok());
    caller.read().expect("the script's error");
    assert!(read_five_times().iter().all(|it| *it == Value::bulk("value")));
    assert_eq!(total("annulet_coalesced_reads"), 8);
    assert!(reader.call(&["INFO", "commandstats"]).text().contains("cmdstat_get:calls=5,"));
}

#[test]
fn small_reads_are_coalesced_although_another_client_has_large_buffers() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let mut client = Client::connect(port);
    assert_eq!(client.call(&["CONFIG", "SET", "maxmemory-clients", "16mb"]), Value::ok());
    let mut read_twice = || {
        for key in (0..50).map(|number| format!("key{number}")) {
            client.send(&request(&["STRLEN", &key]).repeat(2)).unwrap();
            (0..2).for_each(|_| assert_eq!(client.read().expect("a reply"), Value::Integer(0)));
        }
        info(port, "annulet_coalesced_reads")
    };
    let coalesced = read_twice();
    assert!(coalesced > 0);

    let mut hoarder = Client::connect(port);
    assert_eq!(hoarder.call(&["MULTI"]), Value::ok());
    wait::until("the queued commands take 5 MB", Duration::from_secs(60), || {
        hoarder.call(&["SET", "queued", &"v".repeat(500_000)]);
        info(port, "mem_clients_normal") >= 5_000_000
    });
    assert_eq!(read_twice(), 2 * coalesced);
}
