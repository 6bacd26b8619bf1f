//! Clients that work in the background of a scenario. They are workloads of the seeds, with the same checks of their histories.

use super::cluster;
use super::node::Node;
use super::runner::{self, wait_until};
use crate::workload;

/// The longest pause between two pipelines, in milliseconds.
const THINK_MS_MAX: u64 = 10;
/// The number of requests that [`Load::wait_for_progress`] waits for.
const PROGRESS_REQUESTS: usize = 500;
/// The errors that clients may get while a node without replicas is dead and its slots have no new owner.
const ERRORS_OF_A_CRASH: [&str; 3] = ["TRYAGAIN ", "INDETERMINATE ", "CLUSTERDOWN "];

/// Clients that append to strings and lists, increment counters, and set registers and keys that expire. A scenario has one load.
#[must_use = "finish the load, which checks it"]
pub(super) struct Load(());

impl Load {
    /// Starts clients of the client ports of these nodes, and waits until they have written most of their keys.
    #[track_caller]
    pub(super) fn start(nodes: &[Node]) -> Self {
        runner::with(|simulation| {
            simulation.world.entry_nodes.replace(nodes.iter().map(|it| it.index()).collect());
            for _ in 0..2 {
                simulation.client(|world, host| workload::by_pipeline(world, host, THINK_MS_MAX));
                simulation.client(workload::by_raw_client);
            }
            simulation.client(workload::expire);
        });
        let load = Self(());
        load.wait_for_progress();
        load
    }

    /// Waits until the clients have sent some hundred more requests.
    #[track_caller]
    pub(super) fn wait_for_progress(&self) {
        let requests = || runner::with(|it| it.world.history.borrow().ops.len());
        let goal = requests() + PROGRESS_REQUESTS;
        wait_until("the load makes progress", || requests() >= goal);
    }

    /// Ends the load. Checks that its clients have seen no error, no broken connection, and no lost or wrong value.
    #[track_caller]
    pub(super) fn finish_unnoticed(self) {
        self.finish(&[]);
        assert_eq!(lost_slots(), 0, "slots have lost their keys");
    }

    /// Ends the load. Its clients may have got errors, and may have lost the keys of which the last copy has crashed.
    /// Returns the number of slots that have lost their keys.
    #[track_caller]
    pub(super) fn finish_after_crash(self) -> usize {
        self.finish(&ERRORS_OF_A_CRASH);
        lost_slots()
    }

    /// Waits until the cluster is settled, checks the histories of the clients, and deletes their keys.
    #[track_caller]
    fn finish(self, allowed_errors: &[&str]) {
        cluster::settle();
        self.wait_for_progress();
        let mut errors = runner::with(|simulation| {
            simulation.check_clients();
            simulation.world.client_errors.take()
        });
        runner::assert_no_violations();
        errors.retain(|error| !allowed_errors.iter().any(|code| error.text.starts_with(code)));
        assert!(errors.is_empty(), "the load got {} errors, first {:?}", errors.len(), errors[0]);

        let mut client = cluster::nodes()[0].connect();
        for prefix in ["append:", "count:", workload::REGISTER_PREFIX, workload::EXPIRING_PREFIX] {
            let keys = client.call(format!("KEYS {prefix}*")).texts();
            client.call(format!("DEL {}", keys.join(" "))).succeeds();
        }
        // KEYS hides a key that has just expired, and DBSIZE counts it until it is removed.
        wait_until("the expired keys are removed", || {
            let [listed, size] = client.pipeline(["KEYS *", "DBSIZE"]);
            listed.items().len() as i64 == size.integer()
        });
    }
}

fn lost_slots() -> usize {
    runner::with(|it| it.world.disk.content().resets.len())
}
