//! A link between two nodes fails for a short time, and no failover follows.

use annulet_cluster::mutant::{self, Mutant};

use super::*;

/// The ways in which a link can lose an answer or a request.
#[derive(Debug, Clone, Copy)]
enum Loss {
    /// The connection is reset before the request arrives.
    Request,
    /// The connection is reset after the request has run.
    Answer,
    /// The connection falls silent after the request has run.
    AnswerInSilence,
}

impl Loss {
    const ALL: [Self; 3] = [Self::Request, Self::Answer, Self::AnswerInSilence];

    /// Calls `send`, and applies this loss to the next frame with the name `word` that `entry` sends to `owner`.
    #[track_caller]
    fn apply(self, entry: Node, owner: Node, word: &str, send: impl FnOnce()) {
        let trap = Trap::set(entry, owner, word);
        send();
        match self {
            Self::Request => trap.wait().cut(),
            Self::Answer => trap.wait().deliver().cut(),
            Self::AnswerInSilence => trap.wait().deliver().swallow(),
        }
    }
}

/// Returns a key of `owner` in another slot than `key`.
fn second_key(owner: Node, key: &str) -> String {
    let owners = cluster::owners();
    key_in(|slot| owners[slot.index()] == Some(owner) && slot != Slot::of_key(key.as_bytes()))
}

#[test]
fn commands_scripts_and_transactions_in_doubt_run_once_at_the_same_owner() {
    let [entry, owner, _] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let mut client = entry.connect();
    for loss in Loss::ALL {
        client.call(["SET", key, "0"]).ok();
        let pipeline = ["GET", "INCR", "GET", "INCR"].map(|name| format!("{name} {key}"));
        loss.apply(entry, owner, "FWD", || client.send_all(pipeline));
        client.read().is("0");
        client.read().is(1);
        client.read().is("1");
        client.read().is(2);

        let script = ["EVAL", "return redis.call('INCR', KEYS[1])", "1", key];
        loss.apply(entry, owner, "FWD", || client.send(script));
        client.read().is(3);

        client.multi([["INCR", key], ["INCR", key]]);
        // The end of the transaction may be preceded by a check of the owner's memory.
        loss.apply(entry, owner, "*exec", || client.send("EXEC"));
        client.read().is([4, 5]);
        owner.call(["GET", key]).is("5");
    }
}

#[test]
fn a_reset_loses_no_popped_job_without_synchronous_replicas() {
    let [entry, owner, _] = cluster::start();
    let key = &owner.key();
    let other = second_key(owner, key);
    let mut client = entry.connect();
    for loss in [Loss::Request, Loss::Answer] {
        owner.call(["RPUSH", key, "first", "second", "third"]).is(3);
        loss.apply(entry, owner, "FWD", || client.send(["LPOP", key]));
        client.read().is("first");
        loss.apply(entry, owner, "BLOCK", || client.send(["BLPOP", key, "0"]));
        client.read().is([key, "second"]);
        client.call(["SET", &other, "1"]).ok();
        loss.apply(entry, owner, "FWD", || client.send(["DEL", key, &other]));
        client.read().is(2);
    }
}

#[test]
fn a_write_on_several_nodes_runs_once_although_a_message_is_lost() {
    let [entry, owner, other] = cluster::with().replicas(1).start();
    let [a, c, d] = [owner, other, entry].map(Node::key);
    let b = second_key(owner, &a);
    let mut client = entry.connect();
    for loss in Loss::ALL {
        let write = format!("MSET {a} 1 {b} 1 {c} 1 {d} 1");
        loss.apply(entry, owner, "FWD", || client.send(write));
        client.read().ok();

        client.multi([&a, &b, &c].map(|key| ["INCR", key]));
        loss.apply(entry, owner, "FWD", || client.send("EXEC"));
        client.read().is([2, 2, 2]);

        loss.apply(entry, owner, "FWD", || client.send(format!("DEL {a} {b} {c} {d}")));
        client.read().is(4);
        assert_key_count(0);
    }
}

#[test]
fn a_write_on_several_slots_gets_its_reply_from_the_next_owner() {
    let [entry, owner, _] = cluster::with().replicas(1).start();
    let a = owner.key();
    let b = second_key(owner, &a);
    let mut client = entry.connect();
    client.call(format!("MSET {a} 1 {b} 1")).ok();
    failover::kill_owner_with_reply(owner, entry, &mut client, &["DEL", &a, &b]);
    client.read().is(2);
}

#[test]
fn a_write_that_a_worker_has_seen_does_not_run_again_at_an_asynchronous_replica() {
    let [entry, owner] = cluster::with().replicas(1).async_replication().start();
    let key = &owner.key();
    let [mut client, mut worker] = [entry, owner].map(Node::connect);
    worker.send(["BLPOP", key, "0"]);
    owner.wait_for_info("total_blocking_keys", 1);
    // The value looks like a part of a frame, so the replica does not get its record.
    let job = "$4\r\nTRAP\r\n";
    let trap = Trap::set(entry, owner, "FWD");
    client.send(["RPUSH", key, job]);
    let request = trap.wait();
    let trap = Trap::set(owner, entry, "TRAP");
    let held = [request.deliver(), trap.wait()];
    worker.read().item(1).is(job);
    owner.kill();
    held.into_iter().for_each(HeldFrame::cut);
    client.read().fails("INDETERMINATE");
    entry.call(["LLEN", key]).is(0);
}

#[test]
fn a_blocking_command_in_doubt_takes_one_element() {
    let [entry, owner, _] = cluster::with().replicas(1).start();
    let key = &owner.key();
    let mut client = entry.connect();
    for loss in Loss::ALL {
        owner.call(["RPUSH", key, "first", "second"]).is(2);
        loss.apply(entry, owner, "BLOCK", || client.send(["BLPOP", key, "0"]));
        client.read().is([key, "first"]);
        owner.call(["LPOP", key]).is("second");

        // The first attempt finds no element, and may still wait at the owner.
        loss.apply(entry, owner, "BLOCK", || client.send(["BLPOP", key, "0"]));
        run_for(Duration::from_secs(8));
        owner.call(["RPUSH", key, "first", "second"]).is(2);
        client.read().is([key, "first"]);
        owner.call(["LPOP", key]).is("second");
    }
}

/// Lets the first attempt of an INCR arrive after its retry has been answered. Returns the value of the counter afterwards.
fn count_after_a_late_first_attempt() -> Reply {
    let [entry] = cluster::with().replicas(1).start();
    // With this timeout, the owner does not decline the first attempt for its age.
    let owner = cluster::begin_join(&[("peer_timeout_ms", "60000")]);
    owner.wait_until_open();
    cluster::settle();
    let key = &owner.key();
    let mut client = entry.connect();
    client.call(["SET", key, "0"]).ok();
    let trap = Trap::set(entry, owner, "FWD");
    client.send(["INCR", key]);
    let first_attempt = trap.wait();
    client.read().is(1);
    first_attempt.deliver().cut();
    owner.call(["GET", key])
}

#[test]
fn a_first_attempt_that_arrives_after_its_retry_does_not_run() {
    count_after_a_late_first_attempt().is("1");
}

#[test]
fn a_first_attempt_that_arrives_after_its_retry_runs_in_the_mutant_without_a_fence() {
    mutant::choose(Some(Mutant::M90));
    count_after_a_late_first_attempt().is("2");
}

#[test]
fn clients_do_not_notice_short_partitions_while_the_namenode_is_down() {
    let [a, b, cut_off] = cluster::with().replicas(1).start();
    let load = Load::start(&[a, b]);
    NAMENODE.kill();
    for millis in [1600, 2500, 3500] {
        [a, b].into_iter().for_each(|node| node.partition_from(cut_off));
        run_for(Duration::from_millis(millis));
        cluster::heal();
        run_for(Duration::from_secs(4));
        load.wait_for_progress();
    }
    NAMENODE.start();
    load.finish_unnoticed();
}

#[test]
fn without_replicas_a_write_waits_for_the_answer_of_a_paused_owner() {
    let [entry, owner] = cluster::with().namenode_setting("cluster_node_timeout", "600000").start();
    let key = &owner.key();
    let other = second_key(owner, key);
    let [mut single, mut split, mut blocked] = [(); 3].map(|()| entry.connect());
    blocked.send(format!("BLPOP {{{key}}}:jobs 0"));
    owner.wait_for_info("total_blocking_keys", 1);
    owner.pause();
    single.send(["INCR", key]);
    split.send(format!("MSET {other} 1 {} 1", entry.key()));
    run_for(Duration::from_secs(4));
    owner.resume();
    single.read().is(1);
    split.read().ok();
    owner.call(format!("RPUSH {{{key}}}:jobs job")).is(1);
    blocked.read().item(1).is("job");
}

/// Breaks the link on which a BLPOP waits, without notice to the owner. Checks that the command takes no element after its error.
#[track_caller]
fn assert_no_pop_after_the_error(entry: Node, owner: Node, break_link: impl FnOnce()) {
    let key = &owner.key();
    let mut client = entry.connect();
    client.send(["BLPOP", key, "0"]);
    owner.wait_for_info("total_blocking_keys", 1);
    break_link();
    client.read().fails("INDETERMINATE");
    owner.connect().pipeline([format!("RPUSH {key} job"), format!("LLEN {key}")])[1].is(1);
    // The timestamps that were under way arrive now, and must not renew the lease.
    cluster::heal();
    run_for(Duration::from_secs(30));
    entry.call(["LPOP", key]).is("job");
}

#[test]
fn a_blocking_command_takes_no_element_after_its_error() {
    let [entry, owner] = cluster::start();
    assert_no_pop_after_the_error(entry, owner, || entry.partition_from(owner));
}

#[test]
fn a_blocking_command_takes_no_element_after_its_retries_have_failed() {
    let [entry, owner] = cluster::with().replicas(1).start();
    assert_no_pop_after_the_error(entry, owner, || entry.partition_from(owner));
}
