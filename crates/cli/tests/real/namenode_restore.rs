//! The NameNode is started with a backup of its data that is older than the nodes' knowledge (R10).

use std::fs;
use std::path::{Path, PathBuf};

use crate::support::cluster::{Cluster, address, assert_holds, fill, text};
use crate::support::load::ClusterChange;
use crate::support::{Client, Load};

const KEYS: usize = 20_000;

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
        let mut cluster = Cluster::start(3);
        fill(cluster.ports()[0], "k", KEYS);
        let (data, copied) =
            (cluster.directory.path().join("data"), cluster.directory.path().join("copy"));
        cluster.namenode().kill();
        copy(&data, &copied);
        cluster.restart_namenode();
        cluster.settle();
        Self { cluster, data, copy: copied }
    }

    /// Starts the NameNode with the backup, and waits until it has detected that and recovered.
    fn restore(&mut self) {
        self.cluster.namenode().kill();
        fs::remove_dir_all(&self.data).expect("the data");
        copy(&self.copy, &self.data);
        self.cluster.restart_namenode();
        self.cluster.settle();
        assert!(self.cluster.namenode().log().contains("the store is stale"));
    }
}

#[test]
fn a_namenode_on_a_backup_learns_of_later_joins_and_drains_and_no_client_notices() {
    let mut story = Fixture::begin();
    let leaver = story.cluster.ports()[0];
    let newcomer = story.cluster.add_node();
    story.cluster.settle();
    let drained = story.cluster.annulet(&["drain", &address(leaver)]);
    assert!(drained.status.success(), "{}", text(&drained));
    drop(story.cluster.take_node(leaver));
    story.cluster.settle();
    let (before, owners) = (story.cluster.ask("TOPOLOGY"), story.cluster.owners());
    let ports = story.cluster.ports();
    let load = Load::start(&ports, ClusterChange::Resize);

    story.restore();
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
fn a_namenode_on_a_backup_does_not_wait_for_ever_for_a_node_that_died_since() {
    let mut story = Fixture::begin();
    let victim = story.cluster.ports()[2];
    story.cluster.node(victim).kill();
    drop(story.cluster.take_node(victim));
    story.cluster.settle();
    let owners = story.cluster.owners();
    let left = Client::connect(story.cluster.ports()[0]).call(&["DBSIZE"]).integer();
    assert!((1..KEYS as i64).contains(&left), "{left} keys are left");

    story.restore();
    assert_eq!(story.cluster.owners(), owners);
    story.cluster.assert_fair();
    story.cluster.assert_keys(left as usize);
}

#[test]
fn a_client_that_came_in_with_the_users_of_a_backup_is_closed_at_the_recovery() {
    let mut cluster = Cluster::start(1);
    let (data, backup) =
        (cluster.directory.path().join("data"), cluster.directory.path().join("copy"));
    let (old, mut admin) = (cluster.ports()[0], Client::connect(cluster.ports()[0]));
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
    assert_eq!(anonymous.read().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
}
