//! The section Persistence of INFO. A snapshot is Redis's save and its AOF rewrite in one, so it shows in the fields of both.

use std::sync::atomic::Ordering::Relaxed;

use annulet_disk::LoadProgress;
use annulet_net::clock;

use super::{MetricRow, MetricsSnapshot};
use crate::durability::log_queue::LogQueue;
use crate::durability::persistence::SnapshotStatus;

pub(super) const PERSISTENCE: &[MetricRow] = &[
    MetricRow::gauge("loading", |it| it.node.lifecycle.is_loading().into()).exported(
        "redis_loading_dump_file",
        "Whether the node loads its data directory, or waits for the NameNode afterwards",
    ),
    MetricRow::fixed("async_loading", "0"),
    MetricRow::gauge("loading_total_bytes", total_bytes)
        .exported("annulet_loading_total_bytes", "Bytes of the data directory at the start"),
    MetricRow::gauge("loading_loaded_bytes", loaded_bytes)
        .exported("annulet_loading_loaded_bytes", "Bytes of the data directory that are loaded"),
    MetricRow::ratio("loading_loaded_perc", |it| {
        100.0 * loaded_bytes(it) as f64 / total_bytes(it).max(1) as f64
    }),
    MetricRow::gauge("loading_eta_seconds", |it| {
        let left = total_bytes(it).saturating_sub(loaded_bytes(it)) as f64
            / loaded_bytes(it).max(1) as f64;
        (left * it.uptime_seconds() as f64) as u64
    }),
    MetricRow::gauge("rdb_changes_since_last_save", |it| {
        of_log(it, LogQueue::changes).saturating_sub(status(it).saved_changes)
    })
    .exported("redis_rdb_changes_since_last_save", "Change records that only the log has"),
    MetricRow::gauge("rdb_bgsave_in_progress", |it| status(it).is_in_progress().into())
        .exported("redis_rdb_bgsave_in_progress", "Whether a snapshot is being written"),
    MetricRow::gauge("rdb_last_save_time", |it| status(it).saved_at_s).exported(
        "redis_rdb_last_save_timestamp_seconds",
        "When the latest snapshot ended, or else the node started",
    ),
    MetricRow::text("rdb_last_bgsave_status", last_snapshot_status),
    MetricRow::difference("rdb_last_bgsave_time_sec", last_snapshot_seconds),
    MetricRow::difference("rdb_current_bgsave_time_sec", current_snapshot_seconds),
    MetricRow::gauge("rdb_saves", |it| status(it).success_count),
    MetricRow::fixed("rdb_last_load_keys_expired", "0"),
    MetricRow::gauge("rdb_last_load_keys_loaded", |it| {
        it.node.durability.persistence.as_ref().map_or(0, |it| it.load_progress.keys.load(Relaxed))
    }),
    MetricRow::gauge("aof_enabled", |it| it.node.durability.persistence.is_some().into())
        .exported("redis_aof_enabled", "Whether the node has a data directory"),
    MetricRow::gauge("aof_rewrite_in_progress", |it| status(it).is_in_progress().into()),
    MetricRow::gauge("aof_rewrite_scheduled", |it| {
        (status(it).requested > status(it).started).into()
    }),
    MetricRow::difference("aof_last_rewrite_time_sec", last_snapshot_seconds),
    MetricRow::difference("aof_current_rewrite_time_sec", current_snapshot_seconds),
    MetricRow::text("aof_last_bgrewrite_status", last_snapshot_status),
    MetricRow::gauge("aof_rewrites", |it| status(it).success_count),
    MetricRow::text("aof_last_write_status", |it| ok_or_err(has_fault(it))),
    MetricRow::gauge("aof_current_size", |it| {
        status(it).usage.log_bytes + status(it).usage.snapshot_bytes
    })
    .exported("redis_aof_current_size_bytes", "Bytes of the log and the snapshot"),
    MetricRow::gauge("aof_base_size", |it| status(it).usage.snapshot_bytes)
        .exported("redis_aof_base_size_bytes", "Bytes of the snapshot"),
    MetricRow::gauge("aof_buffer_length", |it| of_log(it, LogQueue::unsynced_bytes))
        .exported("annulet_log_unsynced_bytes", "Bytes of the log that are not synced yet"),
    MetricRow::counter("annulet_log_syncs", |it| of_log(it, |log| log.syncs.load(Relaxed)))
        .exported("annulet_log_syncs_total", "Syncs of the log"),
    MetricRow::unlisted(|it| u8::from(has_fault(it)).into()).exported(
        "annulet_disk_failed",
        "Whether writes are refused because the disk is full or has failed",
    ),
    MetricRow::unlisted(|it| u8::from(status(it).has_last_failed()).into())
        .exported("annulet_snapshot_failed", "Whether the latest snapshot has failed"),
];

fn status(metrics: &MetricsSnapshot) -> SnapshotStatus {
    let node = &metrics.node;
    match &node.durability.persistence {
        Some(persistence) => persistence.snapshots.lock().clone(),
        None => SnapshotStatus {
            saved_at_s: node.lifecycle.started_at_millis / 1000,
            ..SnapshotStatus::default()
        },
    }
}

fn of_log(metrics: &MetricsSnapshot, read: fn(&LogQueue) -> u64) -> u64 {
    metrics.node.durability.log().map_or(0, read)
}

fn progress(metrics: &MetricsSnapshot) -> Option<&LoadProgress> {
    metrics.node.durability.persistence.as_ref().map(|it| &it.load_progress)
}

fn total_bytes(metrics: &MetricsSnapshot) -> u64 {
    progress(metrics).map_or(0, |it| it.total_bytes.load(Relaxed))
}

fn loaded_bytes(metrics: &MetricsSnapshot) -> u64 {
    progress(metrics).map_or(0, |it| it.loaded_bytes.load(Relaxed))
}

fn has_fault(metrics: &MetricsSnapshot) -> bool {
    metrics.node.durability.log().is_some_and(|log| log.fault().is_some())
}

fn ok_or_err(has_failed: bool) -> String {
    if has_failed { "err" } else { "ok" }.to_owned()
}

fn last_snapshot_status(metrics: &MetricsSnapshot) -> String {
    ok_or_err(status(metrics).has_last_failed())
}

fn last_snapshot_seconds(metrics: &MetricsSnapshot) -> i64 {
    status(metrics).duration_ms.map_or(-1, |ms| (ms / 1000) as i64)
}

fn current_snapshot_seconds(metrics: &MetricsSnapshot) -> i64 {
    let status = status(metrics);
    let seconds = clock::boot_millis().saturating_sub(status.started_ms) / 1000;
    if status.started > status.ended { seconds as i64 } else { -1 }
}
