//! The cluster secret is replaced while the cluster runs, also in etcd.

use crate::support::cluster::{assert_holds, fill, text};
use crate::support::etcd::{ELECTION_TIMEOUT, EtcdCluster};
use crate::support::wait;

const OLD: &str = "the old secret of the cluster";
const NEW: &str = "the new secret of the cluster";

#[test]
fn nodes_join_in_every_step_of_a_rotation_and_the_old_secret_is_refused_afterwards() {
    let mut cluster = EtcdCluster::start_etcd(1, &[("ANNULET_SECRET_FILE", "secret")]);
    let [leader, standby] = cluster.namenodes;
    let directory = cluster.directory.path().to_owned();
    let write = |name: &str, text: &str| {
        std::fs::write(directory.join("next"), text).unwrap();
        std::fs::rename(directory.join("next"), directory.join(name)).unwrap();
        directory.join(name).display().to_string()
    };
    let old = write("old", OLD);
    let new = write("new", NEW);
    let settle = |cluster: &EtcdCluster, secret: &str| {
        let output = cluster.annulet(&["status", "--wait", "--secret-file", secret]);
        assert!(output.status.success(), "{}", text(&output));
    };
    let replace = |cluster: &EtcdCluster, text: &str, message: &str| {
        let ports = || cluster.nodes.iter().chain([&leader]);
        let count = |port| cluster.processes[port].log().matches(message).count();
        let before: Vec<_> = ports().map(count).collect();
        write("secret", text);
        wait::until(message, ELECTION_TIMEOUT, || {
            ports().zip(&before).all(|(port, before)| count(port) > *before)
        });
    };
    write("secret", OLD);
    cluster.start_namenode(leader, &[]);
    let first = cluster.add_node();
    settle(&cluster, &old);
    fill(first, "k", 1000);
    replace(&cluster, "short", "the previous one stays in use");
    settle(&cluster, &old);
    for (lines, accepted) in [([OLD, NEW], &new), ([NEW, OLD], &old), ([NEW, ""], &new)] {
        replace(&cluster, &lines.join("\n"), "reloaded the cluster secret");
        cluster.add_node();
        settle(&cluster, accepted);
    }
    cluster.start_namenode(standby, &[]);
    cluster.take(leader).kill();
    settle(&cluster, &new);
    assert!(text(&cluster.annulet(&["status", "--secret-file", &old])).contains("secret mismatch"));
    assert_holds(first, "k", 1000);
}
