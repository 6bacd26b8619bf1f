//! The part of a plan in which the machines differ: their memory, their zones and their clocks.

use std::time::Duration;

use annulet_net::sim::Random;

use super::{ClusterChange, NODES_MAX, RunOptions, RunPlan, pick};
use crate::faults::{Fault, FaultKind, FaultTarget};

/// The stream of random numbers for this part of the plan.
const MACHINES_STREAM: u64 = 0x3a_c41e;
/// Percentage of seeds in which the nodes are in zones.
const ZONES_PERCENT: u64 = 40;
/// Percentage of seeds in which the nodes are full.
const FULL_PERCENT: u64 = 30;
/// The limits of full nodes in KiB. The clients write several times as much.
const MAXMEMORY_KIB: [u64; 4] = [1_100, 1_500, 2_000, 3_000];
/// The policies of full nodes. They evict only keys with a time to live, so all other workloads are checked as strictly as ever.
const POLICIES: [&str; 4] = ["volatile-lru", "volatile-lfu", "volatile-ttl", "volatile-random"];
/// Percentage of those seeds in which keys that cannot be evicted fill a part of the memory, and their bytes for each slot.
const UNEVICTABLE_PERCENT: u64 = 35;
const UNEVICTABLE_BYTES: [u64; 3] = [3_000, 6_000, 12_000];
/// Percentage of seeds in which wall clocks jump, and the largest number of jumps in a run.
const CLOCKS_PERCENT: u64 = 35;
const JUMPS_MAX: u64 = 3;
/// How long clients work after the last jump, at least.
const WORK_AFTER_JUMP: Duration = Duration::from_secs(3);

/// The memory limits of a run in which the nodes are full.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MemoryPlan {
    /// The setting `maxmemory` of each node, in bytes.
    pub(crate) limits: [u64; NODES_MAX],
    /// The eviction policy of the sharded databases.
    pub(crate) policy: &'static str,
    /// Whether the machines are small, and holes fill them again and again.
    pub(crate) is_fragmented: bool,
}

impl RunPlan {
    /// Adds zones, memory limits and jumps of wall clocks, if the seed or the options call for them.
    pub(super) fn add_machines(&mut self, seed: u64, options: &RunOptions) {
        let mut random = Random::new(seed, MACHINES_STREAM);
        if random.percent(ZONES_PERCENT) {
            let count = 2 + random.below(2);
            self.zones = (0..NODES_MAX).map(|_| format!("z{}", random.below(count))).collect();
        }
        // A seed with a single fault promises more than a full node can keep, and a node that spills everything is never full.
        let may_be_full = self.single_fault.is_none() && !self.spills;
        if options.full.unwrap_or(random.percent(FULL_PERCENT)) && may_be_full {
            let limits = [(); NODES_MAX].map(|()| pick(&mut random, &MAXMEMORY_KIB) << 10);
            self.memory = Some(MemoryPlan {
                limits,
                policy: pick(&mut random, &POLICIES),
                is_fragmented: seed.is_multiple_of(3),
            });
            self.filler_bytes = match random.percent(UNEVICTABLE_PERCENT) {
                true => pick(&mut random, &UNEVICTABLE_BYTES),
                false => 0,
            };
        }
        self.is_pure_cache = self.memory.is_none() && seed.is_multiple_of(2);
        if random.percent(CLOCKS_PERCENT)
            && self.single_fault.is_none()
            && options.faults.contains(&FaultKind::Clock)
        {
            for _ in 0..1 + random.below(JUMPS_MAX) {
                self.add_jump(&mut random, options);
            }
        }
    }

    /// Adds the jump of a clock: while its node runs, before it joins, or before it restarts.
    fn add_jump(&mut self, random: &mut Random, options: &RunOptions) {
        let at = Duration::from_millis(random.below(self.work.as_millis() as u64));
        let join = self.changes.iter().find(|(_, it)| matches!(it, ClusterChange::Join(_)));
        let fault = match (random.below(3), join) {
            (0, Some(&(joins_at, _))) => Fault {
                victim: FaultTarget::NextToJoin,
                ..Fault::new(joins_at.saturating_sub(Duration::from_millis(10)), FaultKind::Clock)
            },
            (1, _) if options.faults.contains(&FaultKind::Crash) => {
                let crash = Fault {
                    victim: FaultTarget::Previous,
                    lasts: Some(Duration::from_millis(1 + random.below(600))),
                    ..Fault::new(Duration::ZERO, FaultKind::Crash)
                };
                Fault { then: Some(Box::new(crash)), ..Fault::new(at, FaultKind::Clock) }
            }
            _ => Fault { to_namenode: random.percent(20), ..Fault::new(at, FaultKind::Clock) },
        };
        self.work = self.work.max(fault.at + WORK_AFTER_JUMP);
        self.faults.push(fault);
    }
}
