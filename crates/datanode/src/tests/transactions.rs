//! Scripts and transactions on one node: admission at the memory limit, aborts, and watchers.

use super::*;

const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// Returns a node that is above its memory limit, and a client. The list `{b}jobs` has the elements 1 to 3.
async fn full_node() -> (Member, Wire) {
    let member =
        Member::with(Config { maxmemory_policy: "noeviction".into(), ..Config::default() });
    let mut client = Wire::to(&member.client).await;
    call(&mut client, &["RPUSH", "{b}jobs", "1", "2", "3"], ":3").await;
    call(&mut client, &["SETRANGE", "{b}large", "3999999", "x"], ":4000000").await;
    member.node.memory.set_max(2 << 20);
    call(&mut client, &["SET", "b", "1"], "-OOM").await;
    (member, client)
}

/// Sends a command, and checks the beginning of the first line of its reply.
async fn call(client: &mut Wire, words: &[&str], expected: &str) {
    client.send(&request(words)).await;
    let line = client.line().await;
    assert!(line.starts_with(expected), "{words:?}: {line}");
}

async fn transaction(client: &mut Wire, commands: &[&[&str]], expected: &str) {
    call(client, &["MULTI"], "+OK").await;
    for command in commands {
        call(client, command, "+QUEUED").await;
    }
    client.send(&request(&["EXEC"])).await;
    client.receives(expected.as_bytes()).await;
}

/// Queues commands while the node has room, and checks that EXEC is refused when the node is full again.
async fn refused_at_exec(member: &Member, client: &mut Wire, commands: &[&[&str]]) {
    member.node.memory.set_max(0);
    call(client, &["MULTI"], "+OK").await;
    for command in commands {
        call(client, command, "+QUEUED").await;
    }
    member.node.memory.set_max(2 << 20);
    call(client, &["EXEC"], &format!("-EXECABORT Transaction discarded because of: {OOM}")).await;
}

#[tokio::test]
async fn below_min_replicas_to_write_scripts_and_transactions_read_but_do_not_write() {
    const REFUSAL: &str = "NOREPLICAS Not enough good replicas to write.";
    const READ: &str = "return redis.call('STRLEN', KEYS[1])";
    const WRITE: &str = "return redis.call('DEL', KEYS[1])";
    let member = Member::with(Config::default());
    let client = &mut Wire::to(&member.client).await;
    call(client, &["SET", "b", "1"], "+OK").await;
    member
        .node
        .durability
        .replication
        .min_replicas_to_write
        .store(1, std::sync::atomic::Ordering::SeqCst);

    let caught = format!("redis.pcall('DEL', KEYS[1]) {READ}");
    let read_only = format!("#!lua flags=no-writes\n{READ}");
    for script in [READ, &caught, &read_only] {
        call(client, &["EVAL", script, "1", "b"], ":1").await;
        call(client, &["WATCH", "b"], "+OK").await;
        transaction(client, &[&["STRLEN", "b"], &["EVAL", script, "1", "b"]], "*2\r\n:1\r\n:1\r\n")
            .await;
    }

    let declared = format!("#!lua\n{READ}");
    let slow = format!("for i = 1, 1e7 do end {WRITE}");
    for script in [WRITE, &declared, &slow] {
        call(client, &["EVAL", script, "1", "b"], &format!("-{REFUSAL}")).await;
    }
    let aborted = format!("-EXECABORT Transaction discarded because of: {REFUSAL}\r\n");
    for write in [&["DEL", "b"][..], &["EVAL", &declared, "1", "b"]] {
        transaction(client, &[&["STRLEN", "b"], write], &aborted).await;
    }
    call(client, &["EXISTS", "b"], ":1").await;
}

#[tokio::test]
async fn a_full_node_refuses_to_queue_a_command_that_needs_memory() {
    let (member, mut client) = full_node().await;
    for command in
        [&["SET", "b", "1"][..], &["MSET", "b", "1", "c", "1"], &["EVAL", "#!lua\n", "1", "b"]]
    {
        member.node.memory.set_max(2 << 20);
        member.node.stats.oom_reply_at_ms.store(0, std::sync::atomic::Ordering::Relaxed);
        client.send(&[&["MULTI"], command, &["LPOP", "{b}jobs"]].map(request).concat()).await;
        client.receives(format!("+OK\r\n-{OOM}\r\n+QUEUED\r\n").as_bytes()).await;
        member.node.memory.set_max(0);
        call(&mut client, &["EXEC"], "-EXECABORT Transaction discarded because of previous").await;
    }
    transaction(&mut client, &[&["RPUSH", "{b}jobs", "4"]], "*1\r\n:4\r\n").await;
}

#[tokio::test]
async fn a_full_node_refuses_a_script_before_its_first_write_or_not_at_all() {
    let (_member, mut client) = full_node().await;
    let take = "return redis.call('SADD', KEYS[1], redis.call('LPOP', '{b}jobs'))";
    let add = "return redis.call('INCR', '{b}count')";
    // Twice: a new script runs on another thread than a known one.
    for _ in 0..2 {
        for (script, expected) in [
            (take.to_owned(), ":1"),
            (add.to_owned(), "-OOM"),
            (format!("#!lua\n{take}"), "-OOM"),
            (format!("#!lua flags=allow-oom\n{add}"), ":"),
            ("#!lua flags=no-writes\nreturn 7".to_owned(), ":7"),
        ] {
            call(&mut client, &["EVAL", &script, "1", "b"], expected).await;
        }
    }
    call(&mut client, &["LLEN", "{b}jobs"], ":1").await;
}

#[tokio::test]
async fn a_full_node_refuses_a_whole_transaction_or_runs_all_of_it() {
    let (member, mut client) = full_node().await;
    let pop: &[&str] = &["LPOP", "{b}jobs"];
    refused_at_exec(&member, &mut client, &[pop, &["SET", "b", "1"]]).await;
    refused_at_exec(&member, &mut client, &[pop, &["EVAL", "#!lua\nreturn 1", "1", "b"]]).await;
    let add = ["EVAL", "return redis.call('INCR', KEYS[1])", "1", "b"];
    transaction(&mut client, &[pop, &add], "*2\r\n$1\r\n1\r\n:1\r\n").await;
    call(&mut client, &["DEL", "{b}large"], ":1").await;
    let fill = ["SETRANGE", "{b}large", "3999999", "x"];
    transaction(&mut client, &[&fill, &["INCR", "b"]], "*2\r\n:4000000\r\n:2\r\n").await;
}

#[tokio::test]
async fn an_aborted_transaction_changes_neither_its_connection_nor_the_scripts() {
    let (member, mut client) = full_node().await;
    let commands: [&[&str]; 4] = [
        &["CLIENT", "SETNAME", "name"],
        &["SCRIPT", "LOAD", "return 1"],
        &["EVAL", "return 2", "1", "b"],
        &["SET", "b", "1"],
    ];
    refused_at_exec(&member, &mut client, &commands).await;
    call(&mut client, &["WATCH", "{b}large"], "+OK").await;
    call(&mut client, &["DEL", "{b}large"], ":1").await;
    call(&mut client, &["WATCH", "{b}large"], "+OK").await;
    transaction(&mut client, &commands, "*-1\r\n").await;
    call(&mut client, &["CLIENT", "GETNAME"], "$-1").await;
    assert_eq!(member.node.scripts.cache.count(), 0);
    let sha1 = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    let commands = [commands[0], commands[1], &["EVALSHA", sha1, "0"]];
    transaction(&mut client, &commands, &format!("*3\r\n+OK\r\n$40\r\n{sha1}\r\n:1\r\n")).await;
    call(&mut client, &["CLIENT", "GETNAME"], "$4").await;
}

#[tokio::test]
async fn no_watcher_is_left_however_a_transaction_ends() {
    let member = Member::new();
    let is_watched = || {
        let mut watchers = Vec::new();
        member
            .node
            .slots
            .keyspace()
            .lock(Slot::of_key(b"b"))
            .entries()
            .export_watchers(&mut watchers);
        !watchers.is_empty()
    };
    for end in [
        "UNWATCH",
        "MULTI\nDISCARD",
        "MULTI\nEXEC",
        "MULTI\nGET\nEXEC",
        "MULTI\nGET c\nEXEC",
        "RESET",
        "QUIT",
    ] {
        let mut client = Wire::to(&member.client).await;
        call(&mut client, &["WATCH", "b", "b", "{b}other"], "+OK").await;
        assert!(is_watched());
        client.send(format!("{end}\n").as_bytes()).await;
        let released = async {
            while is_watched() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, released).await.expect(end);
    }
}

#[tokio::test]
async fn watch_waits_for_a_frozen_slot_whose_watchers_have_been_sent() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["WATCH", "a"])).await;
    member.waits(1).await;
    member.thaw();
    client.receives(b"+OK\r\n").await;
    transaction(&mut client, &[&["INCR", "a"]], "*1\r\n:1\r\n").await;
}

#[tokio::test]
async fn a_forwarded_new_script_runs_as_soon_as_its_slot_opens() {
    let member = Member::new();
    let mut link = Wire::link(&member).await;
    link.send(&forward(1, &[&request(&["EVAL", "return 1", "1", "a"])])).await;
    link.receives(&answer(1, &[0], b"")).await;
    member.waits(1).await;
    member.thaw();
    link.receives(&answer(1, &[4], b":1\r\n")).await;
}

#[tokio::test]
async fn a_command_that_waits_for_its_slot_does_not_run_after_its_connection_was_reset() {
    let member = Member::new();
    let mut gone = Wire::to(&member.client).await;
    gone.send(CLOSED).await;
    member.waits(1).await;
    gone.0.set_zero_linger().expect("a socket");
    drop(gone);
    member.has_clients(0).await;
    member.thaw();
    member.waits(0).await;
    call(&mut Wire::to(&member.client).await, &["EXISTS", "a"], ":0").await;
}

#[tokio::test]
async fn without_a_data_directory_the_last_save_is_the_start() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let started = member.node.lifecycle.started_at_millis / 1000;
    call(&mut client, &["LASTSAVE"], &format!(":{started}\r\n")).await;
    call(&mut client, &["INFO", "persistence"], "$").await;
    let line = loop {
        let line = client.line().await;
        if line.starts_with("rdb_last_save_time:") {
            break line;
        }
    };
    assert_eq!(line, format!("rdb_last_save_time:{started}\r\n"));
}

#[tokio::test]
async fn a_transaction_that_no_replica_acknowledges_is_indeterminate() {
    let member = Member::new();
    let node = &member.node;
    let addresses = node.settings.resolved.announce.clone();
    let epoch = Epoch(EPOCH.0 + 1);
    member.configure_replicated(addresses, node.topology.me(), (2, epoch), vec![another()]);
    let slot = Slot::of_key(b"k");
    let mut client = Wire::to(&member.client).await;
    for (words, reply) in [(&["MULTI"][..], "+OK\r\n"), (&["SET", "k", "v"], "+QUEUED\r\n")] {
        client.send(&request(words)).await;
        client.receives(reply.as_bytes()).await;
    }
    client.send(&request(&["EXEC"])).await;
    member::until("it has run", || !node.slots.keyspace().lock(slot).entries().is_empty()).await;
    node.durability.replication.revoke_tickets(slot, |_| true);
    let reply = client.line().await;
    assert!(reply.starts_with("-INDETERMINATE"), "{reply}");
}
