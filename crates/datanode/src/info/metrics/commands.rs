//! Statistics of each command and of each kind of error.

use annulet_commands::LatencyHistogram;
use annulet_resp::metrics::{Exposition, InfoWriter, Kind};

use super::MetricsSnapshot;
use crate::node::Node;
use crate::state::stall::Stall;
use crate::state::stats;
use crate::state::stats::CommandStats;

/// Reads one metric of a command.
type CommandMetric = fn(&CommandStats<'_>) -> f64;

/// The percentiles that INFO shows.
const PERCENTILES: [(&str, f64); 3] = [("p50", 50.0), ("p99", 99.0), ("p99.9", 99.9)];
/// Latencies are counted in nanoseconds; the first bucket of a histogram ends at this power of two, about a
/// microsecond.
const FIRST_POWER: u32 = 10;
const NANOS_PER_MICRO: f64 = 1000.0;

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

/// Appends the lines of Latencystats.
pub(super) fn write_latencies(snapshot: &MetricsSnapshot, lines: &mut InfoWriter) {
    for it in snapshot.node.stats.calls.figures() {
        let Some(latencies) = it.latencies else { continue };
        let percentiles = PERCENTILES.map(|(name, percent)| {
            format!("{name}={:.3}", latencies.percentile(percent) as f64 / NANOS_PER_MICRO)
        });
        lines.line(&format!("latency_percentiles_usec_{}", it.name), percentiles.join(","));
    }
}

/// Returns the latency histogram of each command, for LATENCY HISTOGRAM.
pub(crate) fn latency_histograms(node: &Node) -> Vec<LatencyHistogram> {
    let mut histograms = Vec::new();
    for it in node.stats.calls.figures() {
        let Some(latencies) = it.latencies else { continue };
        let mut counts: Vec<(u64, u64)> = Vec::new();
        for (nanos, count) in latencies.below_powers(FIRST_POWER) {
            if count > counts.last().map_or(0, |(_, count)| *count) {
                // Redis shows the upper bound of its bucket, which is 1/128 wide.
                counts.push(((nanos + nanos / 128 - 1) / 1000, count));
            }
        }
        histograms.push(LatencyHistogram { command: it.name, calls: it.calls, counts });
    }
    histograms
}

/// Appends the samples of commands and errors for Prometheus.
pub(super) fn write_samples(snapshot: &MetricsSnapshot, exposition: &mut Exposition) {
    let stats = &snapshot.node.stats;
    let commands = stats.calls.figures();
    let counters: [(&str, &str, CommandMetric); 4] = [
        ("redis_commands_total", "Calls of a command", |it| it.calls as f64),
        ("redis_commands_duration_seconds_total", "Time that a command took", |it| {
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
    let name = "redis_latency_percentiles_usec";
    exposition.family(name, Kind::Summary, "Time that a command took, in microseconds");
    for it in &commands {
        let Some(latencies) = it.latencies else { continue };
        for (_, percent) in PERCENTILES {
            // In per cent, as redis_exporter has it.
            let quantile = percent.to_string();
            let micros = latencies.percentile(percent) as f64 / NANOS_PER_MICRO;
            exposition.sample(name, &[("cmd", it.name), ("quantile", &quantile)], micros);
        }
        exposition.sample(&format!("{name}_sum"), &[("cmd", it.name)], it.micros as f64);
        exposition.sample(&format!("{name}_count"), &[("cmd", it.name)], it.calls as f64);
    }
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
