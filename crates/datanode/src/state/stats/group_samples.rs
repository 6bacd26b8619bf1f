//! Samples the requests from which the NameNode [learns key groups](annulet_cluster::key_groups). Each heartbeat takes the samples.
//!
//! No thread waits for another: a sample that meets a held lock is dropped.

use std::collections::BTreeSet;

use annulet_cluster::key_groups::{CallSample, GroupSamples, Sampled, StepSample, sampled_name};
use annulet_commands::{CommandTable, Flags, Group, Spec, resolve, visit_keys, visit_requests};
use annulet_net::random;
use annulet_resp::Args;
use annulet_ring::has_hash_tag;
use annulet_store::Db;
use parking_lot::Mutex;

/// The most steps and commands in one heartbeat.
const STEPS_MAX: usize = 12;
const CALLS_MAX: usize = 6;
/// The most keys in the sample of one step.
pub(crate) const STEP_KEYS_MAX: usize = 48;

/// The samples since the latest heartbeat.
#[derive(Debug, Default)]
pub(crate) struct GroupSampler {
    steps: Mutex<Sampled<StepSample>>,
    calls: Mutex<Sampled<CallSample>>,
}

impl GroupSampler {
    /// Offers a command that stands for `calls` commands.
    pub(crate) fn add_call(&self, spec: &Spec, db: Db, key: &[u8], calls: u64) {
        if !db.is_unsharded() {
            offer(&self.calls, CALLS_MAX, calls, || CallSample {
                db: db.number(),
                // No pattern matches a key with a hash tag, which its shortened name may have lost.
                key: if has_hash_tag(key) { String::new() } else { sampled_name(key) },
                is_cache_read: spec.group == Group::String
                    && spec.flags.contains(Flags::PLAIN_CACHE.and(Flags::READ)),
            });
        }
    }

    /// Offers a request that has run across slots. `touched` are the keys that it has used in `db`, if it may not name them all.
    pub(crate) fn add_step(&self, spec: &Spec, db: Db, args: Args<'_>, touched: &[Vec<u8>]) {
        let mut is_cache = true;
        let mut is_queue_like = false;
        let mut classify = |spec: &Spec| {
            is_cache &= spec.flags.contains(Flags::PLAIN_CACHE);
            is_queue_like |= spec.is_script()
                || matches!(spec.group, Group::List | Group::SortedSet | Group::Stream);
            !is_queue_like
        };
        match spec.flags.contains(Flags::TRANSACTION_PARTS) {
            true => visit_requests(args, |args| resolve(args).is_ok_and(&mut classify)),
            false => _ = classify(spec),
        }
        if is_cache || db.is_unsharded() {
            return;
        }
        offer(&self.steps, STEPS_MAX, 1, || {
            let mut keys = BTreeSet::new();
            let mut has_tag = false;
            let mut add = |key: &[u8]| {
                has_tag |= has_hash_tag(key);
                keys.extend(
                    (keys.len() < STEP_KEYS_MAX && !key.is_empty()).then(|| sampled_name(key)),
                );
            };
            visit_keys(&CommandTable, spec, args, |key, _, _| add(key));
            touched.iter().for_each(|key| add(key));
            StepSample {
                db: db.number(),
                keys: keys.into_iter().filter(|_| !has_tag).collect(),
                is_queue_like,
            }
        });
    }

    /// Returns the samples, if there are any, and begins anew.
    pub(crate) fn take(&self) -> Option<Box<GroupSamples>> {
        let steps = std::mem::take(&mut *self.steps.lock());
        let calls = std::mem::take(&mut *self.calls.lock());
        (steps.count + calls.count > 0).then(|| Box::new(GroupSamples { steps, calls }))
    }
}

/// Keeps an event with a probability that is proportional to its `weight` (Chao's reservoir sampling).
fn offer<T>(sample: &Mutex<Sampled<T>>, capacity: usize, weight: u64, event: impl FnOnce() -> T) {
    let Some(mut sample) = sample.try_lock().filter(|_| weight > 0) else { return };
    sample.count += weight;
    if sample.items.len() < capacity {
        sample.items.push(event());
    } else if random::u64() % sample.count < weight * capacity as u64 {
        sample.items[random::u64() as usize % capacity] = event();
    }
}
