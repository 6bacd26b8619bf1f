//! Latency spikes, for LATENCY: events that took longer than `latency-monitor-threshold`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::LatencyEvent;
use parking_lot::Mutex;

/// The largest number of spikes kept for each event, one per second.
const SAMPLES_MAX: usize = 160;

/// The spikes of a node.
#[derive(Debug, Default)]
pub(crate) struct LatencySpikes {
    /// Minimal duration of a spike in milliseconds; 0: there are none.
    pub(crate) millis_min: AtomicU64,
    events: Mutex<BTreeMap<&'static str, LatencyEvent>>,
}

impl LatencySpikes {
    /// Returns whether an event of this duration is a spike.
    pub(crate) fn is_spike(&self, micros: u64) -> bool {
        let millis_min = self.millis_min.load(Relaxed);
        millis_min > 0 && micros / 1000 >= millis_min
    }

    /// Adds a spike that ends now.
    pub(crate) fn add(&self, event: &'static str, micros: u64, now_seconds: u64) {
        let millis = micros / 1000;
        let mut events = self.events.lock();
        let entry = || LatencyEvent { name: event, millis_max: 0, samples: VecDeque::new() };
        let event = events.entry(event).or_insert_with(entry);
        event.millis_max = event.millis_max.max(millis);
        match event.samples.back_mut() {
            Some((at, latest)) if *at == now_seconds => *latest = millis.max(*latest),
            _ => event.samples.push_back((now_seconds, millis)),
        }
        if event.samples.len() > SAMPLES_MAX {
            event.samples.pop_front();
        }
    }

    /// Returns all events that have had a spike, by name.
    pub(crate) fn events(&self) -> Vec<LatencyEvent> {
        self.events.lock().values().cloned().collect()
    }

    /// Removes the events for which `is_meant` returns true, and returns their number.
    pub(crate) fn forget(&self, is_meant: &dyn Fn(&str) -> bool) -> usize {
        let mut events = self.events.lock();
        let before = events.len();
        events.retain(|name, _| !is_meant(name));
        before - events.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spikes_are_kept_by_the_second_with_the_greatest_of_all() {
        let spikes = LatencySpikes::default();
        assert!(!spikes.is_spike(9_000_000), "there is no threshold");
        spikes.millis_min.store(10, Relaxed);
        assert!(!spikes.is_spike(9_999) && spikes.is_spike(10_000));
        for (micros, second) in [(50_000, 2), (20_000, 2), (30_000, 3)] {
            spikes.add("command", micros, second);
        }
        let events = spikes.events();
        assert_eq!((events[0].name, events[0].millis_max), ("command", 50));
        assert_eq!(events[0].samples, [(2, 50), (3, 30)]);
        assert_eq!(spikes.forget(&|name| name == "fork"), 0);
        assert_eq!(spikes.forget(&|_| true), 1);
    }
}
