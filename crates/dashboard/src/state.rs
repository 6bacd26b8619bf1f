//! What the dashboard has collected: the latest overview, events, and samples for the charts.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use annulet_cluster::access::ClusterAccess;
use annulet_cluster::activity::Activity;
use annulet_cluster::analysis::Analysis;
use annulet_cluster::coordinator::{NodeRow, Overview};
use annulet_net::clock;
use serde::Serialize;
use serde_json::json;

use crate::events::{self, ClusterEvent};

/// The largest number of events that are kept.
const EVENTS_MAX: usize = 100;
/// The largest number of rows in the lists of hot slots, slow commands and largest keys.
const ROWS_MAX: usize = 8;
/// How long the dashboard counts as watched after the request of a browser.
const WATCHED_MS: u64 = 20_000;
/// A node that has started at most this long before the first sample is counted from its start.
const EARLY_START_MS: u64 = 10_000;
/// How long samples are kept.
const HISTORY_MS_MAX: u64 = 15 * 60 * 1000;
/// The largest size of all samples. It shortens the history from about 80 nodes on.
pub(crate) const HISTORY_BYTES_MAX: usize = 8 << 20;
/// The size at which a page of the history ends, so that a slow browser reads it before its connection is closed.
pub(crate) const PAGE_BYTES_MAX: usize = 256 << 10;

/// The state, which the collector writes and the routes read.
#[derive(Clone, Default)]
pub(crate) struct SharedState(Arc<Mutex<DashboardState>>);

impl SharedState {
    pub(crate) fn lock(&self) -> MutexGuard<'_, DashboardState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One answer of a DataNode.
#[derive(Clone)]
pub(crate) struct NodeReport {
    pub(crate) at_boot_ms: u64,
    pub(crate) activity: Activity,
}

/// The values of one node in the charts. Rates are per second, and missing for the first answer of a process that is older
/// than the history.
#[derive(Serialize)]
struct NodeSample {
    memory: u64,
    lag: u64,
    requests: Option<u64>,
    client_requests: Option<u64>,
    hits: Option<u64>,
    misses: Option<u64>,
    evictions: Option<u64>,
    cpu_ms: Option<u64>,
    /// The median, the 99th percentile and the maximum of the latencies since the previous sample.
    p50_nanos: Option<u64>,
    p99_nanos: Option<u64>,
    max_nanos: Option<u64>,
    /// The time since the answer of the node's previous sample, or since its start.
    counted_ms: Option<u64>,
    /// Slow requests in `counted_ms` by cause.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    slow: BTreeMap<String, u64>,
    /// Error replies in `counted_ms` by code.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    errors: BTreeMap<String, u64>,
}

#[derive(Default)]
pub(crate) struct DashboardState {
    overview: Option<Overview>,
    /// What the leader has last said about the passwords. It is set before the first overview.
    pub(crate) leader_access: Option<ClusterAccess>,
    /// When `overview` has arrived, in milliseconds since boot.
    overview_boot_ms: u64,
    /// Why `overview` is out of date.
    pub(crate) error: Option<String>,
    /// The newest first.
    events: VecDeque<ClusterEvent>,
    /// The answers for the latest sample, by node id.
    reports: BTreeMap<String, NodeReport>,
    /// For each node, the answer up to which the samples have counted. It outlasts a gap, so that the errors of an outage are not lost.
    counted: BTreeMap<String, NodeReport>,
    pub(crate) history: SampleHistory,
    /// The latest analysis of the cache; `None` while no browser is watching.
    pub(crate) analysis: Option<Analysis>,
    watched_until_boot_ms: u64,
}

impl DashboardState {
    /// Returns who has unrestricted access to the keys. Before the leader's first answer there is no data to protect.
    pub(crate) fn access(&self) -> ClusterAccess {
        let open = ClusterAccess { is_open: true, ..ClusterAccess::default() };
        self.leader_access.clone().unwrap_or(open)
    }

    pub(crate) fn nodes(&self) -> &[NodeRow] {
        self.overview.as_ref().map_or(&[], |it| &it.nodes)
    }

    /// Returns the nodes that may be asked for key names: none while the leader is silent, because the cluster may have got a password.
    pub(crate) fn nodes_to_poll(&self) -> Vec<NodeRow> {
        let may_be_outdated = self.error.is_some() && self.access().is_open;
        if may_be_outdated { Vec::new() } else { self.nodes().to_vec() }
    }

    pub(crate) fn set_overview(&mut self, mut overview: Overview, now_ms: u64) {
        // Not shown, so not sent to browsers.
        overview.status.settings.clear();
        for event in events::between(self.overview.as_ref(), &overview, now_ms) {
            self.events.push_front(event);
        }
        self.events.truncate(EVENTS_MAX);
        (self.overview, self.error) = (Some(overview), None);
        self.overview_boot_ms = clock::boot_millis();
    }

    /// Adds a sample of the nodes that have answered. Without a current overview the charts get a gap.
    pub(crate) fn add_sample(&mut self, mut reports: BTreeMap<String, NodeReport>, now_ms: u64) {
        // A key that has migrated since the scan of its former owner would be listed twice.
        for (id, report) in &mut reports {
            let mut owners = self.overview.iter().flat_map(|it| &it.owners);
            let owned = owners.find(|(owner, _)| owner.as_str() == id).map(|(_, slots)| slots);
            report
                .activity
                .largest_keys
                .keys
                .retain(|key| owned.is_some_and(|it| it.contains(key.slot)));
        }
        self.reports = reports;
        let mut nodes = BTreeMap::new();
        if self.error.is_none() {
            self.count_new_processes_from_start(now_ms);
            let sample = |node: &NodeRow| Some((node.id.clone(), self.sample(node)?));
            nodes.extend(self.nodes().iter().filter_map(sample));
            self.counted.extend(self.reports.clone());
        }
        self.history.push(now_ms, json!({ "at_ms": now_ms, "nodes": nodes }).to_string());
    }

    /// Gives each node that has just started an earlier answer with counts of 0, so that its first requests are in the charts.
    fn count_new_processes_from_start(&mut self, now_ms: u64) {
        let history_ms = self.history.0.front().map_or(0, |(at_ms, _)| now_ms.abs_diff(*at_ms));
        let latest_ms = self.reports.values().map(|it| it.at_boot_ms).max().unwrap_or(0);
        self.counted.retain(|id, counted| match self.reports.get(id) {
            Some(now) => now.activity.process == counted.activity.process,
            None => latest_ms < counted.at_boot_ms + HISTORY_MS_MAX,
        });
        for (id, NodeReport { at_boot_ms, activity }) in &self.reports {
            if activity.uptime_ms <= history_ms + EARLY_START_MS {
                let at_boot_ms = at_boot_ms.saturating_sub(activity.uptime_ms);
                let start = NodeReport { at_boot_ms, activity: Activity::default() };
                self.counted.entry(id.clone()).or_insert(start);
            }
        }
    }

    /// Returns the values of a node in the new sample; `None` if the node has not answered.
    fn sample(&self, node: &NodeRow) -> Option<NodeSample> {
        let now = &self.reports.get(&node.id)?.activity;
        let before = self.counted.get(&node.id).map(|it| &it.activity);
        let rate = |counter| self.rate(&node.id, counter);
        let latency = |percent| percentile_between(before?, now, percent);
        let added = |counts: fn(&Activity) -> &BTreeMap<String, u64>| {
            before.map(|it| added_between(counts(it), counts(now))).unwrap_or_default()
        };
        // The nodes of one process share its threads. The 1 divides the CPU time evenly while they are idle.
        let work = |id: &String| self.rate(id, |it| it.work_micros).unwrap_or(0) + 1;
        let in_process = self.reports.iter().filter(|(_, it)| it.activity.process == now.process);
        let process_work: u64 = in_process.map(|(id, _)| work(id)).sum();
        Some(NodeSample {
            memory: node.load.memory_bytes,
            lag: node.load.replication_lag_bytes,
            requests: rate(|it| it.commands),
            client_requests: rate(|it| it.client_commands),
            hits: rate(|it| it.hits),
            misses: rate(|it| it.misses),
            evictions: rate(|it| it.evictions),
            cpu_ms: rate(|it| it.cpu_ms).map(|it| it.saturating_mul(work(&node.id)) / process_work),
            p50_nanos: latency(50),
            p99_nanos: latency(99),
            max_nanos: latency(100),
            counted_ms: self.counted_ms(&node.id),
            slow: added(|it| &it.slow_requests),
            errors: added(|it| &it.errors),
        })
    }

    /// Returns by how much per second a counter of a node has risen since it was last counted.
    fn rate(&self, id: &str, counter: fn(&Activity) -> u64) -> Option<u64> {
        let before = self.counted.get(id)?;
        let now = self.reports.get(id)?;
        let count = counter(&now.activity).checked_sub(counter(&before.activity))?;
        Some(count.saturating_mul(1000).div_ceil(self.counted_ms(id)?))
    }

    /// Returns the milliseconds between the answer of a node that was last counted and its latest one, which are at least 1.
    fn counted_ms(&self, id: &str) -> Option<u64> {
        Some((self.reports.get(id)?.at_boot_ms - self.counted.get(id)?.at_boot_ms).max(1))
    }

    /// Returns whether a browser has shown the dashboard recently.
    pub(crate) fn is_watched(&self, boot_ms: u64) -> bool {
        boot_ms < self.watched_until_boot_ms
    }

    /// Returns everything but the history, and notes that a browser is watching.
    pub(crate) fn cluster_json(&mut self, boot_ms: u64) -> String {
        self.watched_until_boot_ms = boot_ms + WATCHED_MS;
        // The age of the oldest scan. It is missing unless each owner has completed a scan.
        let scan_age_ms =
            self.nodes().iter().filter(|it| it.slots > 0).try_fold(0, |oldest, node| {
                Some(self.reports.get(&node.id)?.activity.largest_keys.age_ms?.max(oldest))
            });
        let document = json!({
            "analysis": self.analysis,
            "overview": self.overview,
            "overview_age_ms": boot_ms.saturating_sub(self.overview_boot_ms),
            "error": self.error,
            "events": self.events,
            "hot_slots": self.top(|it| &it.hot_slots, |it| it.commands_per_second),
            "largest_keys": self.top(|it| &it.largest_keys.keys, |it| it.bytes),
            "scan_age_ms": scan_age_ms,
            "slow_commands": self.top(|it| &it.slow_commands, |it| it.micros),
        });
        document.to_string()
    }

    /// Returns the rows of all nodes with the highest rank, each with the id of its node.
    fn top<T>(&self, rows: fn(&Activity) -> &Vec<T>, rank: fn(&T) -> u64) -> Vec<(&String, &T)> {
        let mut all = Vec::new();
        for (id, report) in &self.reports {
            all.extend(rows(&report.activity).iter().map(|row| (id, row)));
        }
        all.sort_by_key(|(_, row)| Reverse(rank(row)));
        all.truncate(ROWS_MAX);
        all
    }
}

/// Returns by how much the counts have risen. Only the [`ROWS_MAX`] highest rises are returned.
fn added_between(
    before: &BTreeMap<String, u64>,
    now: &BTreeMap<String, u64>,
) -> BTreeMap<String, u64> {
    let added = |(name, count): (&String, &u64)| {
        let earlier = before.get(name).copied().unwrap_or(0);
        // A lower count was reset in between.
        (count.checked_sub(earlier).unwrap_or(*count), name.clone())
    };
    let mut all: Vec<_> = now.iter().map(added).filter(|it| it.0 > 0).collect();
    all.sort_by_key(|(count, _)| Reverse(*count));
    all.into_iter().take(ROWS_MAX).map(|(count, name)| (name, count)).collect()
}

/// Returns a percentile of the latencies between two reports, in nanoseconds. Returns `None` if there was no request.
pub(crate) fn percentile_between(before: &Activity, now: &Activity, percent: u64) -> Option<u64> {
    let calls =
        |activity: &Activity, nanos: u64| activity.latencies.get(&nanos).copied().unwrap_or(0);
    let was_reset = before.latencies.iter().any(|(nanos, count)| calls(now, *nanos) < *count);
    let added = |nanos| calls(now, nanos) - if was_reset { 0 } else { calls(before, nanos) };
    let total: u64 = now.latencies.keys().copied().map(added).sum();
    let mut slower = 0;
    now.latencies.keys().copied().rev().find(|nanos| {
        slower += added(*nanos);
        slower > total * (100 - percent) / 100
    })
}

/// Samples as JSON, with their Unix time in milliseconds; the oldest first.
#[derive(Default)]
pub(crate) struct SampleHistory(VecDeque<(u64, String)>);

impl SampleHistory {
    pub(crate) fn push(&mut self, now_ms: u64, json: String) {
        // Samples are in the future after the clock was set back.
        self.0.retain(|(at_ms, _)| (now_ms.saturating_sub(HISTORY_MS_MAX)..now_ms).contains(at_ms));
        self.0.push_back((now_ms, json));
        while self.0.iter().map(|(_, json)| json.len()).sum::<usize>() > HISTORY_BYTES_MAX {
            self.0.pop_front();
        }
    }

    /// Returns an array of the first samples after `after_ms`.
    pub(crate) fn page_json(&self, after_ms: u64) -> String {
        let mut page = Vec::new();
        let mut bytes = 0;
        for (_, json) in self.0.iter().filter(|(at_ms, _)| *at_ms > after_ms) {
            page.push(json.as_str());
            bytes += json.len();
            if bytes >= PAGE_BYTES_MAX {
                break;
            }
        }
        format!("[{}]", page.join(","))
    }
}
