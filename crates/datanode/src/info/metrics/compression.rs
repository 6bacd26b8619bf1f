//! The section Compression of INFO. Its figures include the values of replicas.

use annulet_store::CompressionState;

use super::{MetricRow, MetricsSnapshot};
use crate::memory::compression;
use crate::state::stats;

pub(super) const COMPRESSION: &[MetricRow] = &[
    MetricRow::gauge("compression_enabled", |it| state(it).is_enabled().into()),
    MetricRow::gauge("compressed_values", |it| state(it).values())
        .exported("annulet_compressed_values", "Values that are compressed in memory"),
    MetricRow::gauge("compression_saved_bytes", |it| state(it).saved_bytes()).exported(
        "annulet_compression_saved_bytes",
        "Further memory that the compressed values would take if they were plain",
    ),
    MetricRow::gauge("compression_saved_bytes_max", |it| {
        compression::saved_bytes_max(&it.node.memory)
    }),
    MetricRow::gauge("compression_pending", |it| compression::is_due(&it.node.memory).into()),
    MetricRow::gauge("compression_dictionaries", |it| state(it).dictionaries())
        .exported("annulet_compression_dictionaries", "Trained dictionaries in memory"),
    MetricRow::counter("compression_usec", |it| stats::get(&it.node.memory.compression.cpu_micros))
        .exported_in_seconds(
            "annulet_compression_seconds_total",
            "CPU time for finding cold values, training dictionaries and compressing",
        ),
    MetricRow::counter("decompressions", |it| state(it).decompressions()).exported(
        "annulet_decompressions_total",
        "Reads of compressed values, also for snapshots and migrations",
    ),
    MetricRow::counter("decompression_usec", |it| state(it).decompression_micros())
        .exported_in_seconds(
            "annulet_decompression_seconds_total",
            "Time of those reads, estimated from a sample",
        ),
];

fn state(metrics: &MetricsSnapshot) -> &CompressionState {
    &metrics.node.memory.compression.state
}
