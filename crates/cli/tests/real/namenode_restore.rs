//! The NameNode is started with a backup of its data that is older than the nodes' knowledge (R10).

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;

use crate::support::cluster::{Cluster, DATA_DIRS, ONE_REPLICA, address, assert_holds, fill, text};
use crate::support::load::ClusterChange;
use crate::support::{Client, Load, wait};

const KEYS: usize = 20_000;
const WITHIN: Duration = Duration::from_secs(30);

/// Copies the files of a directory that is not being written.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let entry = entry.expect("an entry");
        fs::copy(entry.path(), to.join(entry.file_name())).expect("a copy");
    }
}

/// A cluster, and the paths of the NameNode's data and of a backup.
struct Fixture {
    cluster: Cluster,
    data: PathBuf,
    copy: PathBuf,
}

impl Fixture {
    /// Starts the nodes, fills them, and copies the data of the NameNode, which is restarted for that.
    fn begin() -> Self {
        let mut fixture = Self::back_up(Cluster::start(3));
        fixture.cluster.namenode().kill();
        fixture.cluster.restart_namenode();
        fixture.cluster.settle();
        fixture
    }

    /// Fills a running cluster, pauses its NameNode, and copies the NameNode's data.
    fn back_up(mut cluster: Cluster) -> Self {
        fill(cluster.ports()[0], "k", KEYS);
        let data = cluster.directory.path().join("data");
        let copied = cluster.directory.path().join("copy");
        cluster.namenode().pause();
        copy(&data, &copied);
        Self { cluster, data, copy: copied }
    }

    /// Starts the NameNode with the backup.
    fn restore(&mut self) {
        self.cluster.namenode().kill();
        fs::remove_dir_all(&self.data).expect("the data");
        copy(&self.copy, &self.data);
        self.cluster.restart_namenode();
    }
}

/// Waits until the status and the NameNode's log name the step that repairs a stale store, and returns the file to delete.
fn wait_for_advice(cluster: &mut Cluster) -> PathBuf {
    let file = cluster.directory.path().join("data/namenode.redb");
    let step =
        format!("stop the NameNode, delete {}, and start the NameNode again", file.display());
    wait::until("the status and the log name the step", WITHIN, || {
        text(&cluster.annulet(&["status"])).contains(&step)
            && cluster.namenode().log().contains(&step)
    });
    file
}

/// Takes the step that repairs a stale store, and waits until the cluster is settled.
fn repair(cluster: &mut Cluster) {
    let file = wait_for_advice(cluster);
    cluster.namenode().kill();
    fs::remove_file(file).expect("the store");
    cluster.restart_namenode();
    cluster.settle();
}

#[test]
fn a_namenode_on_a_backup_changes_nothing_until_its_store_is_deleted_and_no_client_notices() {
    let mut story = Fixture::begin();
    let leaver = story.cluster.ports()[0];
    let newcomer = story.cluster.add_node();
    story.cluster.settle();
    let drained = story.cluster.annulet(&["drain", &address(leaver)]);
    assert!(drained.status.success(), "{}", text(&drained));
    drop(story.cluster.take_node(leaver));
    story.cluster.settle();
    let before = story.cluster.ask("TOPOLOGY");
    let owners = story.cluster.owners();
    let ports = story.cluster.ports();
    let load = Load::start(&ports, ClusterChange::Resize);

    story.restore();
    wait_for_advice(&mut story.cluster);
    let stale = story.cluster.ask("TOPOLOGY");
    assert!(!story.cluster.annulet(&["drain", &address(ports[0])]).status.success());
    load.wait_for_more(1000);
    assert_holds(newcomer, "k", KEYS);
    assert_eq!(story.cluster.ask("TOPOLOGY"), stale);

    repair(&mut story.cluster);
    let after = story.cluster.ask("TOPOLOGY");
    for counter in ["version", "generation"] {
        assert!(after[counter].as_u64() > before[counter].as_u64(), "{counter}: {before} {after}");
    }
    assert_eq!(story.cluster.owners(), owners);
    story.cluster.assert_fair();

    // From now on the NameNode works as usual.
    let last = story.cluster.add_node();
    story.cluster.settle();
    story.cluster.assert_fair();
    load.wait_for_more(1000);
    load.finish().assert_no_faults();
    for port in [newcomer, last] {
        assert_holds(port, "k", KEYS);
    }
}

#[test]
fn a_rebuild_does_not_wait_for_ever_for_a_node_that_died_since_the_backup() {
    let mut story = Fixture::begin();
    let victim = story.cluster.ports()[2];
    story.cluster.node(victim).kill();
    drop(story.cluster.take_node(victim));
    story.cluster.settle();
    let owners = story.cluster.owners();
    let left = Client::connect(story.cluster.ports()[0]).call(&["DBSIZE"]).integer();
    assert!((1..KEYS as i64).contains(&left), "{left} keys are left");

    story.restore();
    repair(&mut story.cluster);
    assert_eq!(story.cluster.owners(), owners);
    story.cluster.assert_fair();
    story.cluster.assert_keys(left as usize);
}

#[test]
fn nodes_that_start_from_their_disks_wait_until_a_stale_store_is_deleted() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS]);
    let data = cluster.directory.path().join("data");
    let backup = cluster.directory.path().join("copy");
    cluster.namenode().kill();
    copy(&data, &backup);
    cluster.restart_namenode();
    let newcomer = cluster.add_node();
    cluster.settle();
    fill(newcomer, "k", KEYS);
    let ports = cluster.kill_all();
    copy(&backup, &data);
    cluster.restart_namenode();
    for port in ports {
        cluster.put_node(port, cluster.start_process(port, &[]));
    }
    repair(&mut cluster);
    cluster.wait_until_loaded();
    assert_holds(newcomer, "k", KEYS);
}

#[test]
fn a_client_that_came_in_with_the_users_of_a_backup_is_closed_at_the_rebuild() {
    let mut cluster = Cluster::start(1);
    let data = cluster.directory.path().join("data");
    let backup = cluster.directory.path().join("copy");
    let old = cluster.ports()[0];
    let mut admin = Client::connect(cluster.ports()[0]);
    copy(&data, &backup);
    admin.call(&["CONFIG", "SET", "requirepass", "sesame"]);
    cluster.namenode().kill();
    copy(&backup, &data);
    // The new node gets the backup's users before the NameNode hears of later ones.
    cluster.node(old).pause();
    cluster.restart_namenode();
    let mut anonymous = Client::connect(cluster.add_node());
    assert!(!anonymous.call(&["PING"]).is_error());
    cluster.node(old).signal(rustix::process::Signal::CONT);
    repair(&mut cluster);
    assert_eq!(anonymous.read().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
}

#[test]
fn a_store_that_was_truncated_to_nothing_is_rebuilt() {
    let Fixture { mut cluster, data, .. } = Fixture::begin();
    cluster.namenode().kill();
    fs::write(data.join("namenode.redb"), "").expect("the store");
    cluster.restart_namenode();
    cluster.settle();
    assert_holds(cluster.ports()[0], "k", KEYS);
}

#[test]
fn a_node_that_took_over_after_the_backup_keeps_its_keys_although_it_was_declared_dead() {
    return_after_a_restore(|cluster| cluster.namenode().signal(Signal::CONT));
}

#[test]
fn a_node_that_took_over_under_a_later_namenode_keeps_its_keys_although_it_was_declared_dead() {
    return_after_a_restore(|cluster| {
        cluster.namenode().kill();
        cluster.restart_namenode();
    });
}

/// Lets a node take over after a backup, and return only when the restored NameNode has declared it dead. `resume_namenode` ends the
/// pause in which the backup was made.
fn return_after_a_restore(resume_namenode: impl FnOnce(&mut Cluster)) {
    let mut fixture = Fixture::back_up(Cluster::start_with(2, &[ONE_REPLICA]));
    let [late, other] = fixture.cluster.ports()[..] else { panic!("two nodes") };
    let wait_for_sole_owner = |cluster: &Cluster, port| {
        wait::until("one node owns all slots", WITHIN, || {
            cluster.owners().iter().all(|it| *it == Some(port))
        });
    };
    // The other node learns nothing after the backup, so it cannot show that the restored store is stale.
    fixture.cluster.node(other).pause();
    resume_namenode(&mut fixture.cluster);
    wait::until("the node has taken over", WITHIN, || {
        fixture.cluster.node(late).log().contains("promoted:")
    });
    fill(late, "later", 100);
    fixture.cluster.node(late).pause();
    fixture.restore();
    let cluster = &mut fixture.cluster;
    cluster.node(other).signal(Signal::CONT);
    wait_for_sole_owner(cluster, other);

    cluster.node(late).signal(Signal::CONT);
    wait::until("the status reports the conflict", WITHIN, || {
        text(&cluster.annulet(&["status"])).contains("have diverged in")
    });
    assert_holds(late, "later", 100);

    // The operator keeps the state of the refused node, as the status describes.
    cluster.take_node(other).kill();
    cluster.namenode().kill();
    fs::remove_file(fixture.data.join("namenode.redb")).expect("the store");
    cluster.restart_namenode();
    wait_for_sole_owner(cluster, late);
    cluster.start_node(other);
    cluster.settle();
    assert_holds(other, "k", KEYS);
    assert_holds(other, "later", 100);
}
