//! Limits how many clusters run at a time on one machine, and gives each a range of ports.

use std::fs::File;
use std::net::TcpListener;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::{tls, wait};

/// Number of clusters that may run at a time, over all test processes of this checkout.
const CLUSTERS_AT_A_TIME: u16 = 3;
/// How long a cluster waits for its turn.
const TURN_TIMEOUT: Duration = Duration::from_secs(600);
/// First port that is tried; the system assigns free ports from 32768 on.
const FIRST_PORT: u16 = 11_000;
/// Number of ports for one turn.
const PORTS_PER_TURN: u16 = 7_000;
/// Number of ports from the NameNode's to the last one of `annulet server`.
const BLOCK_PORTS: u16 = 400;
/// Number of DataNodes for which a block has room.
pub(crate) const NODES_MAX: u16 = 12;

/// A turn with free ports for one cluster: the NameNode has `base`, DataNodes have the ports after it.
pub(crate) struct PortRange {
    pub(crate) base: u16,
    /// Locked until the cluster has ended, even when the test is killed.
    _turns: Vec<File>,
}

impl PortRange {
    /// Waits for a turn and finds free ports.
    pub(crate) fn take() -> Self {
        wait::until_some("a turn", TURN_TIMEOUT, || {
            (0..CLUSTERS_AT_A_TIME).find_map(|turn| {
                let file = lock_file(turn);
                file.try_lock().is_ok().then(|| Self { base: free_base(turn), _turns: vec![file] })
            })
        })
    }

    /// Returns all ports of the block.
    pub(crate) fn all(&self) -> std::ops::Range<u16> {
        self.base..self.base + BLOCK_PORTS
    }

    /// Waits until no other cluster runs, for a test that measures time, and makes others wait.
    pub(crate) fn take_all() -> Self {
        // Always in the same order, to prevent a deadlock between two tests.
        let turns: Vec<File> = (0..CLUSTERS_AT_A_TIME).map(lock_file).collect();
        turns.iter().for_each(|turn| turn.lock().expect("a turn"));
        Self { base: free_base(0), _turns: turns }
    }
}

impl Drop for PortRange {
    fn drop(&mut self) {
        tls::set_client_config(self.all(), None);
    }
}

fn lock_file(turn: u16) -> File {
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("cluster-{turn}"));
    File::create(path).expect("a file in the target directory")
}

/// Returns a free block of ports. Starts at another place each time, since sockets of the last cluster may linger.
fn free_base(turn: u16) -> u16 {
    let time = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    let choices = PORTS_PER_TURN - BLOCK_PORTS;
    let first = (time.subsec_micros() + std::process::id() * 7) % u32::from(choices);
    let base = |step: u16| {
        let offset = (first + u32::from(step) * u32::from(NODES_MAX + 1)) % u32::from(choices);
        FIRST_PORT + turn * PORTS_PER_TURN + offset as u16
    };
    (0..choices).map(base).find(|&base| is_free(base)).expect("a free block of ports")
}

fn is_free(base: u16) -> bool {
    let namenode = [base, base + 80];
    let datanodes =
        (1..=NODES_MAX).flat_map(|node| [0, 50, 100, 200, 300].map(|offset| base + node + offset));
    namenode.into_iter().chain(datanodes).all(|port| TcpListener::bind(("127.0.0.1", port)).is_ok())
}
