//! Large collections and the memory of the node.

use annulet_ring::Slot;

use crate::harness::Harness;

#[test]
fn a_result_that_exceeds_the_free_memory_is_refused_and_changes_nothing() {
    let mut server = Harness::new();
    for number in 0..3000 {
        server.run(&format!("SADD {{k}}s member-{number:020}"));
        server.run(&format!("ZADD {{k}}z {number} member-{number:020}"));
    }
    server.run("SET {k}d kept");
    server.temporary_bytes_max = 10_000;
    let commands = [
        "SUNION {k}s",
        "SUNIONSTORE {k}d {k}s",
        "SINTERSTORE {k}d {k}s",
        "SDIFFSTORE {k}d {k}s",
        "ZUNIONSTORE {k}d 2 {k}z {k}s",
        "ZINTERSTORE {k}d 2 {k}z {k}s",
        "ZDIFF 1 {k}z",
        "ZRANGESTORE {k}d {k}z 0 -1",
        "SORT {k}s ALPHA LIMIT 0 1 STORE {k}d",
    ];
    for command in commands {
        assert!(server.text(command).starts_with("-OOM the result needs"), "{command}");
        assert_eq!(server.text("GET {k}d"), "$4\r\nkept\r\n");
    }
    assert_eq!(server.text("ZDIFFSTORE {k}e 2 {k}z {k}s"), ":0\r\n", "large sources do not count");
    server.temporary_bytes_max = 1_000_000;
    assert!(commands.iter().all(|command| !server.text(command).starts_with('-')));
}

#[test]
fn defragmentation_moves_collections_of_all_types_and_changes_none() {
    let types = [
        ("HSET k NUMBER VALUE", "HGETALL k"),
        ("SADD k NUMBER-VALUE", "SORT k ALPHA"),
        ("RPUSH k NUMBER-VALUE", "LRANGE k 0 -1"),
        ("ZADD k NUMBER NUMBER-VALUE", "ZRANGE k 0 -1 WITHSCORES"),
        ("XADD k NUMBER-1 field VALUE", "XRANGE k - +"),
    ];
    for (write, read) in types {
        let mut server = Harness::new();
        let write = write.replace("VALUE", &"v".repeat(200));
        for number in 0..10_000 {
            server.run(&write.replace("NUMBER", &number.to_string()));
        }
        let before = server.run(read);
        let mut next = Some(Default::default());
        let mut steps = 0;
        let mut moved_bytes = 0;
        while let Some(cursor) = next {
            let step = server.keyspace.lock(Slot::of_key(b"k")).entries().defrag(cursor, 256);
            (next, steps, moved_bytes) = (step.next, steps + 1, moved_bytes + step.bytes);
        }
        assert!(steps > 4 && moved_bytes >= 2_000_000, "{read}: {moved_bytes} B in {steps} steps");
        assert!(server.run(read) == before, "{read}");
    }
}
