//! Statistics of each command and of each kind of error.

use std::ops::RangeInclusive;

use annulet_commands::LatencyHistogram;
use annulet_resp::metrics::{Exposition, InfoWriter, Kind};

use super::MetricsSnapshot;
use crate::node::Node;
use crate::state::stall::Stall;
use crate::state::stats;
use crate::state::stats::{Cause, CommandStats, Stats};

/// Reads one metric of a command.
type CommandMetric = fn(&CommandStats) -> f64;

/// The percentiles that INFO shows.
const PERCENTILES: [(&str, f64); 3] = [("p50", 50.0), ("p99", 99.0), ("p99.9", 99.9)];
/// Latencies are counted in nanoseconds; the first bucket of a histogram ends at this power of two, about a
/// microsecond.
const FIRST_POWER: u32 = 10;
const NANOS_PER_MICRO: f64 = 1000.0;
/// The buckets of the histogram for Prometheus end at these powers of two nanoseconds, which are about 65 microseconds to 34 seconds.
const EXPORTED_POWERS: RangeInclusive<u32> = 16..=35;

/// Appends the lines of Commandstats.
pub(super) fn write_calls(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for it in snapshot.node.stats.calls.figures() {
        let mean = it.micros as f64 / it.calls.max(1) as f64;
        lines.line(
            &format!("cmdstat_{}", it.name),
            format_args!(
                "calls={},usec={},usec_per_call={mean:.2},rejected_calls={},failed_calls={}",
                it.calls, it.micros, it.rejected, it.failed
            ),
        );
    }
}

/// Appends the lines of Errorstats.
pub(super) fn write_errors(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (code, count) in snapshot.node.stats.errors.counts() {
        lines.line(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// Appends the lines of Stallstats.
pub(super) fn write_stalls(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for (stall, count) in Stall::ALL.into_iter().zip(&snapshot.node.stats.stalls) {
        lines.line(
            &format!("stallstat_{}", stall.name()),
            format_args!("count={}", stats::get(count)),
        );
    }
}

/// Appends the lines of Latencystats: the percentiles of each command, and the slow requests of each cause.
pub(super) fn write_latencies(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    let stats = &snapshot.node.stats;
    for (command, latencies) in stats.calls.latencies(&|_| true) {
        let percentiles = PERCENTILES.map(|(name, percent)| {
            format!("{name}={:.3}", latencies.percentile(percent) as f64 / NANOS_PER_MICRO)
        });
        lines.line(&format!("latency_percentiles_usec_{command}"), percentiles.join(","));
    }
    for (index, (Cause { kind, node }, slow)) in stats.delays.totals().into_iter().enumerate() {
        let cause = kind.name();
        lines.line(
            &format!("slow_requests{index}"),
            format_args!("cause={cause},node={node},count={},usec={}", slow.count, slow.micros),
        );
    }
}

/// Returns the latency histogram of each selected command, for LATENCY HISTOGRAM.
pub(crate) fn latency_histograms(
    node: &Node,
    is_selected: &dyn Fn(&str) -> bool,
) -> Vec<LatencyHistogram> {
    let mut histograms = Vec::new();
    for (command, latencies) in node.stats.calls.latencies(is_selected) {
        let mut counts: Vec<(u64, u64)> = Vec::new();
        for (nanos, count) in latencies.below_powers(FIRST_POWER) {
            if count > counts.last().map_or(0, |(_, count)| *count) {
                // Redis shows the upper bound of its bucket, which is 1/128 wide.
                counts.push(((nanos + nanos / 128 - 1) / 1000, count));
            }
        }
        histograms.push(LatencyHistogram { command, calls: latencies.count(), counts });
    }
    histograms
}

/// Appends the samples of latencies and of slow requests for Prometheus.
fn write_latency_samples(stats: &Stats, exposition: &mut Exposition) {
    let name = "redis_latency_percentiles_usec";
    exposition.family(
        name,
        Kind::Summary,
        "Time that clients waited for a command, in microseconds",
    );
    for (command, latencies) in stats.calls.latencies(&|_| true) {
        for (_, percent) in PERCENTILES {
            // In per cent, as redis_exporter has it.
            let quantile = percent.to_string();
            let micros = latencies.percentile(percent) as f64 / NANOS_PER_MICRO;
            exposition.sample(name, &[("cmd", command), ("quantile", &quantile)], micros);
        }
        let micros = latencies.sum() as f64 / NANOS_PER_MICRO;
        exposition.sample(&format!("{name}_sum"), &[("cmd", command)], micros);
        exposition.sample(&format!("{name}_count"), &[("cmd", command)], latencies.count() as f64);
    }

    let name = "annulet_request_duration_seconds";
    let help = "Time from reading a request until its reply was ready";
    exposition.family(name, Kind::Histogram, help);
    let all = stats.calls.all_latencies();
    let bucket = format!("{name}_bucket");
    for nanos in EXPORTED_POWERS.map(|power| 1 << power) {
        let bound = (nanos as f64 / 1e9).to_string();
        exposition.sample(&bucket, &[("le", &bound)], all.count_below(nanos) as f64);
    }
    exposition.sample(&bucket, &[("le", "+Inf")], all.count() as f64);
    exposition.sample(&format!("{name}_sum"), &[], all.sum() as f64 / 1e9);
    exposition.sample(&format!("{name}_count"), &[], all.count() as f64);

    let name = "annulet_slow_requests_total";
    exposition.family(
        name,
        Kind::Counter,
        "Slow requests, by their cause and the node that it names",
    );
    for (Cause { kind, node }, slow) in stats.delays.totals() {
        let labels = [("cause", kind.name()), ("cause_node", node.as_str())];
        exposition.sample(name, &labels, slow.count as f64);
    }
}

/// Appends the samples of commands and errors for Prometheus.
pub(super) fn write_samples(snapshot: &MetricsSnapshot, exposition: &mut Exposition) {
    let stats = &snapshot.node.stats;
    let commands = stats.calls.figures();
    let counters: [(&str, &str, CommandMetric); 4] = [
        ("redis_commands_total", "Calls of a command", |it| it.calls as f64),
        ("redis_commands_duration_seconds_total", "Time that a command has run", |it| {
            it.micros as f64 / 1e6
        }),
        ("redis_commands_rejected_calls_total", "Calls refused before they ran", |it| {
            it.rejected as f64
        }),
        ("redis_commands_failed_calls_total", "Calls that ended in an error", |it| {
            it.failed as f64
        }),
    ];
    for (name, help, value) in counters {
        exposition.family(name, Kind::Counter, help);
        commands.iter().for_each(|it| exposition.sample(name, &[("cmd", it.name)], value(it)));
    }
    write_latency_samples(stats, exposition);
    exposition.family("redis_errors_total", Kind::Counter, "Error replies of a kind");
    for (code, count) in stats.errors.counts() {
        exposition.sample("redis_errors_total", &[("err", &code)], count as f64);
    }
    let name = "annulet_stalls_total";
    exposition.family(name, Kind::Counter, "Attempts to run a command that had to wait, by cause");
    for (stall, count) in Stall::ALL.into_iter().zip(&stats.stalls) {
        exposition.sample(name, &[("cause", stall.name())], stats::get(count) as f64);
    }
    exposition.family("redis_slowlog_length", Kind::Gauge, "Entries of the slow log");
    exposition.sample("redis_slowlog_length", &[], stats.slow_log.len() as f64);
}
