//! Samples the requests from which the NameNode [learns key groups](annulet_cluster::key_groups). Each heartbeat takes the samples.
//!
//! No thread waits for another: a sample that meets a held lock is dropped.

use std::collections::BTreeSet;

use annulet_cluster::key_groups::{CallSample, GroupSamples, Sampled, StepSample, sampled_name};
use annulet_commands::{CommandTable, Flags, Group, Spec, resolve, visit_keys, visit_requests};
use annulet_resp::Args;
use annulet_ring::has_hash_tag;
use annulet_store::Db;
use fastrand::Rng;
use parking_lot::Mutex;

/// The most steps of each kind, and the number of commands, in one heartbeat.
const STEPS_MAX: usize = 12;
const CALLS_MAX: usize = 6;
/// The most keys in the sample of one step.
pub(crate) const STEP_KEYS_MAX: usize = 48;

/// The samples since the latest heartbeat.
#[derive(Debug, Default)]
pub(crate) struct GroupSampler {
    /// Indexed by [`StepSample::is_queue_like`], so that many other transactions do not hide a queue.
    steps: [Mutex<Sampling<StepSample>>; 2],
    calls: Mutex<Sampling<CallSample>>,
}

/// A sample, and the generator that draws it.
#[derive(Debug)]
struct Sampling<T>(Sampled<T>, Rng);

impl<T> Default for Sampling<T> {
    fn default() -> Self {
        Self(Sampled::default(), Rng::with_seed(0))
    }
}

impl GroupSampler {
    /// Offers a command that stands for `calls` commands. Each place of the sample is drawn by itself, because the weights differ.
    pub(crate) fn add_call(&self, spec: &Spec, db: Db, key: &[u8], calls: u64) {
        let Some(mut sampling) = self.calls.try_lock().filter(|_| calls > 0 && !db.is_unsharded())
        else {
            return;
        };
        let Sampling(sample, random) = &mut *sampling;
        sample.count += calls;
        let count = sample.count;
        sample.items.resize_with(CALLS_MAX, CallSample::default);
        for item in sample.items.iter_mut().filter(|_| random.u64(..count) < calls) {
            *item = CallSample {
                db: db.number(),
                // No pattern matches a key with a hash tag, which its shortened name may have lost.
                key: if has_hash_tag(key) { String::new() } else { sampled_name(key) },
                is_cache_read: matches!(spec.group, Group::String | Group::Hash)
                    && !spec.is_write(),
            };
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
        let visit = |each: &mut dyn FnMut(&[u8])| {
            visit_keys(&CommandTable, spec, args, |key, _, _| each(key));
            touched.iter().for_each(|key| each(key));
        };
        let mut is_ignored = is_cache || db.is_unsharded();
        visit(&mut |key| is_ignored = is_ignored || has_hash_tag(key));
        let Some(mut sampling) =
            self.steps[usize::from(is_queue_like)].try_lock().filter(|_| !is_ignored)
        else {
            return;
        };
        // Reservoir sampling.
        let Sampling(sample, random) = &mut *sampling;
        sample.count += 1;
        let index = if sample.items.len() < STEPS_MAX {
            sample.items.len()
        } else {
            random.u64(..sample.count) as usize
        };
        if index < STEPS_MAX {
            let mut keys = BTreeSet::new();
            visit(&mut |key| {
                keys.extend(
                    (keys.len() < STEP_KEYS_MAX && !key.is_empty()).then(|| sampled_name(key)),
                )
            });
            let step = StepSample { db: db.number(), keys: Vec::from_iter(keys), is_queue_like };
            match sample.items.get_mut(index) {
                Some(item) => *item = step,
                None => sample.items.push(step),
            }
        }
    }

    /// Returns the samples, if there are any, and begins anew. A sample that is locked stays for the next heartbeat, which must not wait.
    pub(crate) fn take(&self) -> Option<Box<GroupSamples>> {
        fn take<T>(sampling: &Mutex<Sampling<T>>) -> Sampled<T> {
            sampling.try_lock().map(|mut it| std::mem::take(&mut it.0)).unwrap_or_default()
        }
        let steps = self.steps.each_ref().map(take);
        let calls = take(&self.calls);
        (steps[0].count + steps[1].count + calls.count > 0)
            .then(|| Box::new(GroupSamples { steps, calls }))
    }
}
