//! Rows about memory.
//!
//! `used_memory` is the memory of entries and their tables, which counts towards `maxmemory`, and of the buffers of
//! clients. The memory of an empty process does not count; it is part of the figures of the allocator and of the resident memory.

use std::sync::atomic::Ordering::Relaxed;

use annulet_net::process;

use super::human::human;
use super::{Figure, Figures};

pub(super) const MEMORY: &[Figure] = &[
    Figure::gauge("used_memory", Figures::used_bytes)
        .exported("redis_memory_used_bytes", "Memory of keys and of the buffers of clients"),
    Figure::text("used_memory_human", |it| human(it.used_bytes())),
    Figure::gauge("used_memory_rss", Figures::resident_bytes)
        .exported("redis_memory_used_rss_bytes", "Resident memory of the process"),
    Figure::text("used_memory_rss_human", |it| human(it.resident_bytes())),
    Figure::gauge("used_memory_peak", peak_bytes)
        .exported("redis_memory_used_peak_bytes", "The most that used_memory has been"),
    Figure::text("used_memory_peak_human", |it| human(peak_bytes(it))),
    Figure::text("used_memory_peak_perc", |it| percent(it.used_bytes(), peak_bytes(it))),
    Figure::gauge("used_memory_overhead", |it| it.node.clients.buffer_bytes())
        .exported("redis_memory_used_overhead_bytes", "Memory of the buffers of clients"),
    Figure::fixed("used_memory_startup", "0"),
    Figure::gauge("used_memory_dataset", Figures::dataset_bytes)
        .exported("redis_memory_used_dataset_bytes", "Memory of entries and their tables"),
    Figure::text("used_memory_dataset_perc", |it| percent(it.dataset_bytes(), it.used_bytes())),
    Figure::gauge("allocator_allocated", |it| it.allocator().allocated_bytes)
        .exported("redis_allocator_allocated_bytes", "What the program has allocated"),
    Figure::gauge("allocator_active", |it| it.allocator().active_bytes)
        .exported("redis_allocator_active_bytes", "The pages in which allocations lie"),
    Figure::gauge("allocator_resident", |it| it.allocator().resident_bytes)
        .exported("redis_allocator_resident_bytes", "All pages that the allocator holds"),
    Figure::fixed("allocator_muzzy", "0"),
    Figure::gauge("total_system_memory", |_| process::system_memory_bytes())
        .exported("redis_total_system_memory_bytes", "Memory of the machine"),
    Figure::text("total_system_memory_human", |_| human(process::system_memory_bytes())),
    Figure::gauge("used_memory_lua", |_| lua_bytes()),
    Figure::gauge("used_memory_vm_eval", |_| lua_bytes()),
    Figure::text("used_memory_lua_human", |_| human(lua_bytes())),
    Figure::gauge("used_memory_scripts_eval", script_bytes),
    Figure::gauge("number_of_cached_scripts", |it| it.node.scripts.count() as u64),
    Figure::fixed("number_of_functions", "0"),
    Figure::fixed("number_of_libraries", "0"),
    Figure::fixed("used_memory_vm_functions", "0"),
    Figure::gauge("used_memory_vm_total", |_| lua_bytes()),
    Figure::text("used_memory_vm_total_human", |_| human(lua_bytes())),
    Figure::fixed("used_memory_functions", "0"),
    Figure::gauge("used_memory_scripts", script_bytes),
    Figure::text("used_memory_scripts_human", |it| human(script_bytes(it))),
    Figure::gauge("maxmemory", |it| it.node.memory.max())
        .exported("redis_memory_max_bytes", "The memory limit; 0 is none"),
    Figure::unlisted(|it| it.node.memory.max() as f64)
        .exported("redis_config_maxmemory", "The setting maxmemory in bytes"),
    Figure::text("maxmemory_human", |it| human(it.node.memory.max())),
    Figure::text("maxmemory_policy", |it| it.node.memory.policy_of(it.mode).name().to_owned()),
    Figure::ratio("allocator_frag_ratio", |it| ratio(active(it), allocated(it)))
        .exported("redis_allocator_frag_ratio", "Active to allocated memory"),
    Figure::difference("allocator_frag_bytes", |it| excess(active(it), allocated(it))),
    Figure::ratio("allocator_rss_ratio", |it| ratio(held(it), active(it)))
        .exported("redis_allocator_rss_ratio", "Memory that the allocator holds to active memory"),
    Figure::difference("allocator_rss_bytes", |it| excess(held(it), active(it))),
    Figure::ratio("rss_overhead_ratio", |it| ratio(it.resident_bytes(), held(it))),
    Figure::difference("rss_overhead_bytes", |it| excess(it.resident_bytes(), held(it))),
    Figure::ratio("mem_fragmentation_ratio", |it| ratio(it.resident_bytes(), allocated(it)))
        .exported("redis_mem_fragmentation_ratio", "Resident to allocated memory"),
    Figure::difference("mem_fragmentation_bytes", |it| excess(it.resident_bytes(), allocated(it)))
        .exported("redis_mem_fragmentation_bytes", "Resident memory beyond what is allocated"),
    Figure::gauge("mem_not_counted_for_evict", |it| it.node.clients.buffer_bytes()),
    Figure::fixed("mem_replication_backlog", "0"),
    Figure::fixed("mem_total_replication_buffers", "0"),
    Figure::fixed("mem_clients_slaves", "0"),
    Figure::gauge("mem_clients_normal", |it| it.node.clients.buffer_bytes())
        .exported("redis_mem_clients_normal", "Memory of the buffers of clients"),
    Figure::fixed("mem_cluster_links", "0"),
    Figure::fixed("mem_aof_buffer", "0"),
    Figure::text("mem_allocator", |it| it.allocator().name.clone()),
    Figure::fixed("mem_overhead_db_hashtable_rehashing", "0"),
    Figure::fixed("active_defrag_running", "0"),
    Figure::fixed("lazyfree_pending_objects", "0"),
    Figure::fixed("lazyfreed_objects", "0"),
];

/// Returns the memory that Lua holds between scripts, in bytes.
fn lua_bytes() -> u64 {
    annulet_commands::lua_bytes() as u64
}

/// Returns the memory of the script cache, in bytes.
fn script_bytes(figures: &Figures) -> u64 {
    figures.node.scripts.memory_bytes() as u64
}

/// Returns the highest value of `used_memory`, which is measured once a second and whenever it is shown.
fn peak_bytes(figures: &Figures) -> u64 {
    let used = figures.used_bytes();
    figures.node.stats.used_bytes_peak.fetch_max(used, Relaxed).max(used)
}

fn allocated(figures: &Figures) -> u64 {
    figures.allocator().allocated_bytes
}

fn active(figures: &Figures) -> u64 {
    figures.allocator().active_bytes
}

fn held(figures: &Figures) -> u64 {
    figures.allocator().resident_bytes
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
