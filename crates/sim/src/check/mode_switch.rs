//! K1: commands run only in the mode that the NameNode has committed. K3: only keys of the other mode are discarded.
//! K4: in the end all databases are open, and no hidden key is left.
//!
//! The checker of the objects covers K2 and the rest of K3. In their histories, only a switch with a flush deletes anything.

use annulet_cluster::coordinator::DurableState;
use annulet_cluster::sharding::Sharding;
use annulet_datanode::sim_hooks::ExecutedCommand;

use super::Violations;
use crate::object::SWITCHED_DATABASE;
use crate::world::{SimCluster, TICK};

/// Checks K1 and K3 for a command that ran.
pub(super) fn ran(world: &SimCluster, ran: &ExecutedCommand, violations: &mut Violations) {
    let ExecutedCommand { at, ref node, slot, epoch, db, .. } = *ran;
    if db.number() != SWITCHED_DATABASE {
        return;
    }
    let content = world.disk.content();
    let modes = &content.modes;
    // The order of a command and a commit in the same step is unknown. A node that was declared dead may go on (R15).
    if modes.commits.last().is_some_and(|commit| at <= *commit + TICK)
        || modes.lost_at.is_some()
        || content.is_left_behind(node, slot, epoch)
    {
        return;
    }
    let is_current = modes.is_sharded != Some(db.is_unsharded());
    // No client sends FLUSHDB without an option to this database.
    let (rule, what) = match (ran.args[0] == b"FLUSHDB" && ran.args[1].is_empty(), is_current) {
        (false, false) => ("K1", "runs a command in the former mode"),
        (true, true) => ("K3", "discards keys in the present mode"),
        _ => return,
    };
    violations.add(format!("{rule}: at {at:?} {node} {what} of database {db}, in slot {slot}"));
}

/// Whether no node is in a switch or has a hidden key, not even as a replica. Hidden keys are excused if a commit was lost, or if
/// the NameNode keeps them because a lost store may have had the commit.
pub(crate) fn are_switches_complete(world: &SimCluster) -> bool {
    let may_hide_keys = {
        let content = world.disk.content();
        let keeps = |stored: &DurableState| {
            !Sharding::of(&stored.settings).discards_hidden_keys(SWITCHED_DATABASE)
        };
        content.modes.lost_at.is_some()
            || content.modes.was_lost_while_closed && content.stored.as_ref().is_some_and(keeps)
    };
    let processes = world.processes.borrow();
    let mut nodes = processes.values().filter_map(|it| it.inspector.as_ref());
    nodes.all(|node| !node.is_switching() && (may_hide_keys || node.hidden_keys() == 0))
}
