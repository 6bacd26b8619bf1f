//! Answers `ACTIVITY`, the query with which the dashboard gets the counters, hot slots, slow commands and largest keys of this node.
//! Also answers `ANALYSIS`, the query of `annulet analyze`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use annulet_cluster::activity::{Activity, SlowCommand};
use annulet_commands::SlowLogEntry;
use annulet_net::{clock, process, random, task};
use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};
use annulet_ring::printable;
use bytes::BytesMut;

use crate::memory::analysis;
use crate::node::Node;
use crate::state::stats::LoggedCause;

/// How long the scan for the largest keys goes on after a query for them.
const SCAN_AFTER_QUERY_MS: u64 = 10_000;

/// The value of [`Activity::process`]. A process id would not do, because it is 1 in every container.
static PROCESS: LazyLock<u64> = LazyLock::new(random::u64);

/// Appends the answer to the dashboard's `ACTIVITY [LARGEST-KEYS]` query, which is an [`Activity`] as JSON.
/// It locks no slot, so a slow command cannot delay the answer.
pub(crate) fn answer_activity(node: &Node, args: Args<'_>, out: &mut BytesMut) {
    let stats = &node.stats;
    if args.get(1).is_some_and(|option| option == b"LARGEST-KEYS") {
        stats
            .largest_keys_wanted_until_ms
            .store(clock::boot_millis() + SCAN_AFTER_QUERY_MS, Relaxed);
    }
    let (user_seconds, kernel_seconds) = process::cpu_seconds();
    let tally = node.stats.tally();
    let slow_requests = stats.delays.totals().into_iter();
    let now_ms = clock::unix_millis();
    let activity = Activity {
        commands: stats.commands(),
        client_commands: tally.commands,
        hits: tally.hits,
        misses: tally.misses,
        evictions: node.memory.evicted.load(Relaxed),
        uptime_ms: now_ms.saturating_sub(node.lifecycle.started_at_millis),
        process: *PROCESS,
        cpu_ms: ((user_seconds + kernel_seconds) * 1000.0) as u64,
        work_micros: stats.work_micros(),
        latencies: stats.calls.all_latencies().buckets().collect(),
        slow_requests: slow_requests.map(|(cause, it)| (cause.to_string(), it.count)).collect(),
        errors: stats.errors.counts().into_iter().collect(),
        largest_keys: stats.largest_keys.lock().clone(),
        hot_slots: stats.hot_slots.hottest(clock::monotonic_nanos()),
        slow_commands: stats.slow_log.slowest(now_ms / 1000).iter().map(without_values).collect(),
    };
    Reply::new(out, Version::Resp2).bulk(&activity.to_json());
}

/// Appends the answer to `ANALYSIS`, which is a [`NodeAnalysis`](annulet_cluster::analysis::NodeAnalysis) as JSON. The work is done on
/// another thread, because it locks slots. A node makes one report at a time.
pub(crate) async fn answer_analysis(node: &Arc<Node>, out: &mut BytesMut) {
    // The permit moves to the thread, because the report goes on when its caller has left.
    let permit = Arc::clone(&node.memory.analysis.reporting).lock_owned().await;
    let node = Arc::clone(node);
    let report = task::blocking(move || {
        let _one_at_a_time = permit;
        node.slots.has_keyspace().then(|| analysis::report(&node.memory).to_json())
    });
    let mut reply = Reply::new(out, Version::Resp2);
    match report.await {
        Ok(Some(json)) => reply.bulk(&json),
        _ => reply.error(&Error::Other(
            "ERR this node has not joined a cluster yet; try again later".to_owned(),
        )),
    }
}

fn without_values((entry, cause): &(SlowLogEntry, Option<LoggedCause>)) -> SlowCommand {
    let request = OwnedArgs::from_iter(&entry.args);
    let args = request.as_args();
    let spec = annulet_commands::resolve(args).ok();
    let key = spec.and_then(|spec| args.get(spec.keys.first(args)?));
    SlowCommand {
        at_seconds: entry.at_seconds,
        micros: entry.micros,
        cause: cause.as_ref().map_or_else(|| "execution".to_owned(), |it| it.cause.to_string()),
        name: spec.map_or_else(|| printable(args.name()), |it| it.name.into()),
        key: printable(key.unwrap_or_default()),
    }
}
