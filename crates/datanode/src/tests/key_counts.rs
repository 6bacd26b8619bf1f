//! Tests of the commands that read the node's key counts instead of locking every slot.

use super::*;

/// Sends INFO for one section, and returns its text.
async fn info(client: &mut Wire, section: &str) -> String {
    client.send(&request(&["INFO", section])).await;
    let length: usize = client.line().await[1..].trim().parse().expect("a length");
    String::from_utf8(client.bytes(length + 2).await).expect("text")
}

#[tokio::test]
async fn reads_of_the_whole_database_do_not_lock_an_empty_slot() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["SET", "b", "v", "EX", "1000"])).await;
    client.receives(b"+OK\r\n").await;
    let _locked = member.node.slots.keyspace().lock(Slot::LAST);
    client.send(&request(&["DBSIZE"])).await;
    client.receives(b":1\r\n").await;
    client.send(&request(&["RANDOMKEY"])).await;
    client.receives(b"$1\r\nb\r\n").await;
    client.send(&request(&["KEYS", "*"])).await;
    client.receives(b"*1\r\n$1\r\nb\r\n").await;
    client.send(&request(&["SCAN", "0"])).await;
    client.receives(b"*2\r\n$1\r\n0\r\n*1\r\n$1\r\nb\r\n").await;
    assert!(info(&mut client, "everything").await.contains("db0:keys=1,expires=1,"));
}

#[tokio::test]
async fn randomkey_finds_the_only_key_that_has_not_expired() {
    let member = Member::new();
    for number in 0..100 {
        let key = number.to_string().into_bytes();
        let deadline = (number > 0).then_some(annulet_store::UnixMillis(2));
        let mut guard = member.node.slots.keyspace().lock(Slot::of_key(&key));
        guard.entries().put(annulet_store::UnixMillis(1), Default::default(), &key, b"", deadline);
    }
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["RANDOMKEY"]).repeat(3)).await;
    client.receives(&b"$1\r\n0\r\n".repeat(3)).await;
}

#[tokio::test]
async fn info_counts_a_subscriber_until_it_unsubscribes_or_leaves() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let mut subscriber = Wire::to(&member.client).await;
    for (command, channel, count) in [
        ("subscribe", "a", 1),
        ("unsubscribe", "a", 0),
        ("subscribe", "a", 1),
        ("subscribe", "b", 2),
    ] {
        subscriber.send(&request(&[command, channel])).await;
        let length = command.len();
        let reply = format!("*3\r\n${length}\r\n{command}\r\n$1\r\n{channel}\r\n:{count}\r\n");
        subscriber.receives(reply.as_bytes()).await;
        let line = format!("pubsub_clients:{}\r", count.min(1));
        assert!(info(&mut client, "clients").await.contains(&line));
    }
    drop(subscriber);
    member.has_clients(1).await;
    assert!(info(&mut client, "clients").await.contains("pubsub_clients:0\r"));
}
