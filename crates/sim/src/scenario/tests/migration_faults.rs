//! A fault occurs at a certain message of a migration. The migration completes or is repeated, and acknowledged writes are lost
//! only with the node that held them.

use super::*;

/// A node that is paused for this long is not declared dead.
const PAUSE: Duration = Duration::from_millis(600);
/// The number of matching frames before the fault. The target gets two batches.
const PASSES: usize = 1;

/// A message of a migration.
#[derive(Clone, Copy)]
enum Message {
    /// From the NameNode to the source.
    Move,
    /// From the source to the target.
    Learn,
    Data,
    Fin,
    /// From the target to the source.
    Ready,
    /// From the source to the NameNode.
    Commit,
    /// From the NameNode to the source: the configuration after a commit.
    ConfigToSource,
    /// From the NameNode to the target: the configuration after a commit.
    ConfigToTarget,
}

/// What happens while the message is on its way.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Kill(Node),
    /// The process dies and starts again at once. A DataNode is then empty, and the NameNode has its store.
    Restart(Node),
    Pause(Node),
    /// The connection breaks, and the message is lost.
    Cut,
    /// The connection breaks after the message.
    CutBehind,
}

const BYSTANDER: Node = Node::Data(0);
const SOURCE: Node = Node::Data(1);
const TARGET: Node = Node::Data(2);

/// Drains the source under load, with a fault at a message.
fn drain_with_fault(message: Message, fault: Fault) {
    cluster::start::<3>();
    let keys = fill(BYSTANDER, 3000);
    let load = Load::start(&[BYSTANDER]);
    let trap = match message {
        Message::Move => Trap::set(NAMENODE, SOURCE, "MOVE"),
        Message::Learn => Trap::set_after(PASSES, SOURCE, TARGET, "LEARN"),
        Message::Data => Trap::set_after(PASSES, SOURCE, TARGET, "DATA"),
        Message::Fin => Trap::set_after(PASSES, SOURCE, TARGET, "FIN"),
        Message::Ready => Trap::set_after(PASSES, TARGET, SOURCE, "READY"),
        Message::Commit => Trap::set_after(PASSES, SOURCE, NAMENODE, "COMMIT"),
        Message::ConfigToSource => Trap::set_after(PASSES, NAMENODE, SOURCE, "CONFIG"),
        Message::ConfigToTarget => Trap::set_after(PASSES, NAMENODE, TARGET, "CONFIG"),
    };
    SOURCE.begin_drain();
    let frame = trap.wait();
    match fault {
        Fault::Kill(node) | Fault::Restart(node) => {
            node.kill();
            frame.release();
        }
        Fault::Pause(node) => {
            frame.release();
            node.pause_for(PAUSE);
        }
        Fault::Cut => frame.cut(),
        Fault::CutBehind => frame.deliver().cut(),
    }
    if let Fault::Restart(node) = fault {
        node.restart();
    }
    // The host may reset the control link when this message arrives, and a reset does not prove that the process has ended.
    if matches!(message, Message::ConfigToSource) && fault == Fault::Kill(SOURCE) {
        let is_awaited = || cluster::status().to_string().contains("annulet forget");
        wait_until("slots wait, or the node is gone", || {
            is_awaited() || !cluster::members().contains(&SOURCE)
        });
        if is_awaited() {
            SOURCE.forget();
        }
    }

    let dies = |node| [Fault::Kill(node), Fault::Restart(node)].contains(&fault);
    if !dies(SOURCE) {
        SOURCE.wait_until_left();
    }
    let lost_slots = load.finish_after_crash();
    cluster::assert_fair();
    assert_eq!(cluster::total("annulet_migration_slots_lost"), 0);
    if !dies(SOURCE) && !dies(TARGET) {
        assert_eq!(lost_slots, 0);
        assert_holds(BYSTANDER, &keys);
    }
}

#[test]
fn a_source_that_stands_still_when_it_is_told_to_move_slots_loses_nothing() {
    drain_with_fault(Message::Move, Fault::Pause(SOURCE));
}

#[test]
fn a_target_that_is_killed_and_back_while_a_commit_is_asked_for_never_owns_what_it_does_not_hold() {
    drain_with_fault(Message::Commit, Fault::Restart(TARGET));
}

#[test]
fn a_connection_that_breaks_when_the_target_begins_to_learn_loses_nothing() {
    drain_with_fault(Message::Learn, Fault::CutBehind);
}

#[test]
fn a_target_that_dies_during_a_migration_takes_only_with_it_what_was_its_own() {
    drain_with_fault(Message::Data, Fault::Kill(TARGET));
}

#[test]
fn a_target_that_stands_still_with_frozen_slots_loses_nothing() {
    drain_with_fault(Message::Fin, Fault::Pause(TARGET));
}

#[test]
fn a_target_whose_ready_is_lost_loses_nothing() {
    drain_with_fault(Message::Ready, Fault::Cut);
}

#[test]
fn a_namenode_that_dies_when_it_is_asked_to_commit_loses_nothing() {
    drain_with_fault(Message::Commit, Fault::Restart(NAMENODE));
}

#[test]
fn a_source_that_dies_when_it_is_told_of_the_commit_takes_only_with_it_what_was_still_its_own() {
    drain_with_fault(Message::ConfigToSource, Fault::Kill(SOURCE));
}

#[test]
fn a_namenode_that_stands_still_between_source_and_target_loses_nothing() {
    drain_with_fault(Message::ConfigToTarget, Fault::Pause(NAMENODE));
}

#[test]
fn a_source_that_is_killed_and_back_during_a_migration_owns_what_it_held_empty() {
    drain_with_fault(Message::Data, Fault::Restart(SOURCE));
}

/// Begins to drain the source, and pauses the NameNode when it is asked to commit. Returns a key in a slot that is in doubt.
fn stall_at_commit() -> String {
    let trap = Trap::set(SOURCE, NAMENODE, "COMMIT");
    NAMENODE.call(["DRAIN", &SOURCE.id(), "STAY"]).succeeds();
    let frame = trap.wait();
    NAMENODE.pause();
    let text = frame.text();
    frame.release();
    let (_, slots) = text.split_once(r#""slots":""#).expect("the frame names slots");
    let slots: SlotSet = slots.split('"').next().and_then(|it| it.parse().ok()).expect("slots");
    key_in(|slot| slots.contains(slot))
}

#[test]
fn a_command_at_a_slot_in_doubt_is_told_to_try_again_when_its_time_is_over_and_has_not_run() {
    cluster::start::<3>();
    let key = &stall_at_commit();
    let mut clients = [SOURCE, BYSTANDER].map(Node::connect);
    for client in &mut clients {
        client.send(["APPEND", key, "x"]);
    }
    for client in &mut clients {
        let reply = client.read();
        reply.fails("TRYAGAIN");
        reply.fails_with("is migrating, and its owner waits for the NameNode");
        reply.fails_with("did not run");
    }
    NAMENODE.resume();
    cluster::settle();
    assert_eq!(SOURCE.slot_count(), 0);
    TARGET.call(["GET", key]).is(NIL);
}

#[test]
fn clients_that_die_with_commands_at_a_slot_in_doubt_leave_nothing_and_the_next_one_is_served() {
    let nodes: [Node; 3] = cluster::with().setting("forward-timeout-ms", "25000").start();
    let key = &stall_at_commit();
    let mut near = SOURCE.connect();
    near.send_all([["APPEND", key, "n"]; 3]);
    let mut far = BYSTANDER.connect();
    far.send(["APPEND", key, "f"]);
    SOURCE.wait_for_info("annulet_commands_waiting", 4);
    let mut next = BYSTANDER.connect();
    drop((near, far));
    next.send(["APPEND", key, "x"]);
    SOURCE.wait_for_info("annulet_commands_waiting", 5);
    // This is longer than a link with an outstanding answer may be silent.
    run_for(Duration::from_secs(4));
    NAMENODE.resume();

    let length = next.read().integer();
    drop(next);
    let value = TARGET.call(["GET", key]).text();
    assert_eq!(value.find('x').map(|at| at as i64 + 1), Some(length), "{value}");
    cluster::settle();
    assert_eq!(SOURCE.slot_count(), 0);
    for node in nodes {
        node.wait_for_info("annulet_commands_waiting", 0);
        node.wait_for_info("annulet_commands_waiting_bytes", 0);
        node.wait_for_info("annulet_slots_in_doubt", 0);
        node.wait_for_info("blocked_clients", 0);
        node.wait_for_info("connected_clients", 1);
    }
    // Requests that a dead client had sent to another node may have arrived after the first read.
    let last = SOURCE.call(["GET", key]).text();
    assert!(last.starts_with(&value), "{value} became {last}");
    let count = |letter| last.matches(letter).count();
    assert!(count('n') <= 3 && count('f') <= 1 && count('x') == 1, "each once or not: {last}");
}

/// The source aborts after the target has sealed its import, and neither the target nor a NameNode hears of that. The next NameNode
/// does not move the slots, so no later attempt replaces the import.
#[test]
fn a_target_drops_a_complete_import_whose_abort_was_lost_with_the_namenode() {
    cluster::start::<3>();
    let keys = fill(BYSTANDER, 3000);
    let owners = cluster::owners();

    // The next NameNode moves nothing until this node is back, so there is time to undo the change of the weight.
    BYSTANDER.pause();
    let trap = Trap::set(TARGET, SOURCE, "READY");
    NAMENODE.call(["REBALANCE", "WEIGHT", &TARGET.id(), "120"]).succeeds();
    let frame = trap.wait();
    NAMENODE.kill();
    frame.cut();
    SOURCE.wait_for_info("annulet_namenode_link", "down");
    NAMENODE.restart();
    let mut admin = NAMENODE.connect();
    admin.send(["REBALANCE", "WEIGHT", &TARGET.id(), "100"]);
    SOURCE.wait_for_info("annulet_namenode_link", "up");
    BYSTANDER.resume();
    admin.read().succeeds();

    // The cluster is not settled while any node keeps an import.
    cluster::settle();
    assert_eq!(cluster::owners(), owners);
    assert_holds(TARGET, &keys);
    assert_holds(BYSTANDER, &keys);
}
