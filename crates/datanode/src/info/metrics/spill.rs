//! The section Spill of INFO. Its figures include the values of replicas, and are 0 on a node without `spill_dir`.

use std::sync::atomic::AtomicU64;

use annulet_store::ValueStore;

use super::{MetricRow, MetricsSnapshot};
use crate::memory::spill::{self, Spill, SpillCounters};
use crate::state::stats;

pub(super) const SPILL: &[MetricRow] = &[
    MetricRow::gauge("spill_enabled", |it| it.node.memory.spill.is_some().into()),
    MetricRow::gauge("spill_values", |it| of_spill(it, |spill| spill.area.values()))
        .exported("annulet_spill_values", "Values that are spilled to disk"),
    MetricRow::gauge("spill_value_bytes", |it| spill::spilled_bytes(&it.node.memory))
        .exported("annulet_spill_value_bytes", "Memory that the spilled values would take"),
    MetricRow::gauge("spill_disk_bytes", |it| of_spill(it, |spill| spill.store.size_bytes()))
        .exported(
            "annulet_spill_disk_bytes",
            "Size of the spill file, including free space that it will reuse",
        ),
    MetricRow::gauge("spill_max", |it| it.node.settings.initial.spill_max)
        .exported("annulet_spill_max_bytes", "The setting spill-max"),
    MetricRow::gauge("spill_exhausted", |it| {
        of_spill(it, |_| (it.has_joined() && !spill::is_active(&it.node.memory)).into())
    })
    .exported(
        "annulet_spill_exhausted",
        "Whether the eviction policy applies, since the disk is full or no value is left to spill",
    ),
    MetricRow::counter("spill_reads", |it| count(it, |counters| &counters.reads))
        .exported("annulet_spill_reads_total", "Values read from the spill file"),
    MetricRow::counter("spill_read_bytes", |it| count(it, |counters| &counters.read_bytes))
        .exported("annulet_spill_read_bytes_total", "Bytes read from the spill file"),
    MetricRow::counter("spill_read_usec", |it| count(it, |counters| &counters.read_micros))
        .exported_in_seconds(
            "annulet_spill_read_seconds_total",
            "Time of the reads from the spill file",
        ),
    MetricRow::gauge("spill_read_p50_usec", |it| read_latency(it, 50.0)).exported_in_seconds(
        "annulet_spill_read_p50_seconds",
        "Median time of a read from the spill file since the start",
    ),
    MetricRow::gauge("spill_read_p99_usec", |it| read_latency(it, 99.0)).exported_in_seconds(
        "annulet_spill_read_p99_seconds",
        "99th percentile of the time of a read from the spill file since the start",
    ),
    MetricRow::counter("spill_read_errors", |it| count(it, |counters| &counters.read_errors))
        .exported("annulet_spill_read_errors_total", "Reads from the spill file that have failed"),
    MetricRow::counter("spill_writes", |it| count(it, |counters| &counters.writes))
        .exported("annulet_spill_writes_total", "Values written to the spill file"),
    MetricRow::counter("spill_written_bytes", |it| count(it, |counters| &counters.written_bytes))
        .exported("annulet_spill_written_bytes_total", "Bytes written to the spill file"),
    MetricRow::counter("spill_write_errors", |it| count(it, |counters| &counters.write_errors))
        .exported(
            "annulet_spill_write_errors_total",
            "Batches that the spill file has refused, mostly because it was full",
        ),
];

fn of_spill(metrics: &MetricsSnapshot, read: impl FnOnce(&Spill) -> u64) -> u64 {
    metrics.node.memory.spill.as_deref().map_or(0, read)
}

fn count(metrics: &MetricsSnapshot, counter: fn(&SpillCounters) -> &AtomicU64) -> u64 {
    of_spill(metrics, |spill| stats::get(counter(&spill.store.counters)))
}

fn read_latency(metrics: &MetricsSnapshot, percent: f64) -> u64 {
    of_spill(metrics, |spill| spill.store.counters.read_latency.percentile(percent))
}
