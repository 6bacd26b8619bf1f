//! Rows about memory.
//!
//! `used_memory` is the memory of entries and their tables, which counts towards `maxmemory`, and of the buffers of
//! clients. The memory of an empty process does not count; it is part of the metrics of the allocator and of the
//! resident memory.

use std::sync::LazyLock;
use std::sync::atomic::Ordering::Relaxed;

use annulet_net::process;

use super::human_bytes::human;
use super::{MetricRow, MetricsSnapshot};

/// The memory of the machine. It is read once, as in Redis.
static SYSTEM_MEMORY_BYTES: LazyLock<u64> = LazyLock::new(process::system_memory_bytes);

pub(super) const MEMORY: &[MetricRow] = &[
    MetricRow::gauge("used_memory", MetricsSnapshot::used_bytes)
        .exported("redis_memory_used_bytes", "Memory of keys and of the buffers of clients"),
    MetricRow::text("used_memory_human", |it| human(it.used_bytes())),
    MetricRow::gauge("used_memory_rss", MetricsSnapshot::resident_bytes)
        .exported("redis_memory_used_rss_bytes", "Resident memory of the process"),
    MetricRow::text("used_memory_rss_human", |it| human(it.resident_bytes())),
    MetricRow::gauge("used_memory_peak", peak_bytes)
        .exported("redis_memory_used_peak_bytes", "Peak of used_memory"),
    MetricRow::text("used_memory_peak_human", |it| human(peak_bytes(it))),
    MetricRow::text("used_memory_peak_perc", |it| percent(it.used_bytes(), peak_bytes(it))),
    MetricRow::gauge("used_memory_overhead", |it| it.node.clients.buffer_bytes())
        .exported("redis_memory_used_overhead_bytes", "Memory of the buffers of clients"),
    MetricRow::fixed("used_memory_startup", "0"),
    MetricRow::gauge("used_memory_dataset", MetricsSnapshot::dataset_bytes)
        .exported("redis_memory_used_dataset_bytes", "Memory of entries and their tables"),
    MetricRow::text("used_memory_dataset_perc", |it| percent(it.dataset_bytes(), it.used_bytes())),
    MetricRow::gauge("allocator_allocated", |it| it.allocator().allocated_bytes)
        .exported("redis_allocator_allocated_bytes", "Bytes allocated by the process"),
    MetricRow::gauge("allocator_active", |it| it.allocator().active_bytes)
        .exported("redis_allocator_active_bytes", "Bytes in active allocator pages"),
    MetricRow::gauge("allocator_resident", |it| it.allocator().resident_bytes)
        .exported("redis_allocator_resident_bytes", "Bytes in resident allocator pages"),
    MetricRow::fixed("allocator_muzzy", "0"),
    MetricRow::gauge("total_system_memory", |_| *SYSTEM_MEMORY_BYTES)
        .exported("redis_total_system_memory_bytes", "Memory of the machine"),
    MetricRow::text("total_system_memory_human", |_| human(*SYSTEM_MEMORY_BYTES)),
    MetricRow::gauge("used_memory_lua", |_| lua_bytes()),
    MetricRow::gauge("used_memory_vm_eval", |_| lua_bytes()),
    MetricRow::text("used_memory_lua_human", |_| human(lua_bytes())),
    MetricRow::gauge("used_memory_scripts_eval", script_bytes),
    MetricRow::gauge("number_of_cached_scripts", |it| it.node.scripts.cache.count() as u64),
    MetricRow::gauge("number_of_functions", |it| {
        it.node.scripts.cache.functions().function_count() as u64
    }),
    MetricRow::gauge("number_of_libraries", |it| {
        it.node.scripts.cache.functions().iter().len() as u64
    }),
    MetricRow::fixed("used_memory_vm_functions", "0"),
    MetricRow::gauge("used_memory_vm_total", |_| lua_bytes()),
    MetricRow::text("used_memory_vm_total_human", |_| human(lua_bytes())),
    MetricRow::gauge("used_memory_functions", |it| {
        it.node.scripts.cache.functions().encoded_bytes() as u64
    }),
    MetricRow::gauge("used_memory_scripts", script_bytes),
    MetricRow::text("used_memory_scripts_human", |it| human(script_bytes(it))),
    MetricRow::gauge("maxmemory", |it| it.node.memory.configured_max())
        .exported("redis_memory_max_bytes", "The memory limit; 0 is none"),
    MetricRow::unlisted(|it| it.node.memory.configured_max() as f64)
        .exported("redis_config_maxmemory", "The setting maxmemory in bytes"),
    MetricRow::text("maxmemory_human", |it| human(it.node.memory.configured_max())),
    MetricRow::text("maxmemory_policy", |it| it.node.memory.policy(it.db.kind()).name().to_owned()),
    MetricRow::ratio("allocator_frag_ratio", |it| ratio(active(it), allocated(it)))
        .exported("redis_allocator_frag_ratio", "Active to allocated memory"),
    MetricRow::difference("allocator_frag_bytes", |it| excess(active(it), allocated(it))),
    MetricRow::ratio("allocator_rss_ratio", |it| ratio(allocator_resident(it), active(it)))
        .exported("redis_allocator_rss_ratio", "Memory that the allocator holds to active memory"),
    MetricRow::difference("allocator_rss_bytes", |it| excess(allocator_resident(it), active(it))),
    MetricRow::ratio("rss_overhead_ratio", |it| ratio(it.resident_bytes(), allocator_resident(it))),
    MetricRow::difference("rss_overhead_bytes", |it| {
        excess(it.resident_bytes(), allocator_resident(it))
    }),
    MetricRow::ratio("mem_fragmentation_ratio", |it| ratio(it.resident_bytes(), allocated(it)))
        .exported("redis_mem_fragmentation_ratio", "Resident to allocated memory"),
    MetricRow::difference("mem_fragmentation_bytes", |it| {
        excess(it.resident_bytes(), allocated(it))
    })
    .exported("redis_mem_fragmentation_bytes", "Resident memory beyond what is allocated"),
    MetricRow::gauge("mem_not_counted_for_evict", |it| it.node.clients.buffer_bytes()),
    MetricRow::fixed("mem_replication_backlog", "0"),
    MetricRow::fixed("mem_total_replication_buffers", "0"),
    MetricRow::fixed("mem_clients_slaves", "0"),
    MetricRow::gauge("mem_clients_normal", |it| it.node.clients.buffer_bytes())
        .exported("redis_mem_clients_normal", "Memory of the buffers of clients"),
    MetricRow::fixed("mem_cluster_links", "0"),
    MetricRow::fixed("mem_aof_buffer", "0"),
    MetricRow::text("mem_allocator", |it| it.allocator().name.clone()),
    MetricRow::fixed("mem_overhead_db_hashtable_rehashing", "0"),
    MetricRow::fixed("active_defrag_running", "0"),
    MetricRow::fixed("lazyfree_pending_objects", "0"),
    MetricRow::fixed("lazyfreed_objects", "0"),
];

/// Returns the memory that Lua holds between scripts, in bytes.
fn lua_bytes() -> u64 {
    annulet_commands::lua_bytes() as u64
}

/// Returns the memory of the script cache, in bytes.
fn script_bytes(snapshot: &MetricsSnapshot) -> u64 {
    snapshot.node.scripts.cache.memory_bytes() as u64
}

/// Returns the highest value of `used_memory`, which is measured once a second and whenever it is shown.
fn peak_bytes(snapshot: &MetricsSnapshot) -> u64 {
    let used = snapshot.used_bytes();
    snapshot.node.stats.used_bytes_peak.fetch_max(used, Relaxed).max(used)
}

fn allocated(snapshot: &MetricsSnapshot) -> u64 {
    snapshot.allocator().allocated_bytes
}

fn active(snapshot: &MetricsSnapshot) -> u64 {
    snapshot.allocator().active_bytes
}

fn allocator_resident(snapshot: &MetricsSnapshot) -> u64 {
    snapshot.allocator().resident_bytes
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

fn percent(part: u64, whole: u64) -> String {
    format!("{:.2}%", 100.0 * ratio(part, whole))
}

fn excess(part: u64, whole: u64) -> i64 {
    part.cast_signed().saturating_sub(whole.cast_signed())
}
