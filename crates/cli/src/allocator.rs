//! The allocator of the process, and its statistics.

use annulet_net::process::AllocatorStats;
use annulet_store::heap::{AlignedAllocator, LARGE_PAGE_SLACK_BYTES, decay_settings};
use tikv_jemalloc_ctl::{Access, Error, epoch, stats, version};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: AlignedAllocator<Jemalloc> = AlignedAllocator::new(Jemalloc);

/// Returns the present statistics of jemalloc; `None` when it was built without them.
pub(crate) fn stats() -> Option<AllocatorStats> {
    read().ok()
}

fn read() -> Result<AllocatorStats, Error> {
    // The statistics change only when the epoch advances.
    epoch::advance()?;
    // "5.3.1-0-g81034ce..": tools show the part before the first dash.
    let release = version::read()?.split('-').next().unwrap_or_default();
    Ok(AllocatorStats {
        name: format!("jemalloc-{release}"),
        allocated_bytes: stats::allocated::read()? as u64,
        active_bytes: stats::active::read()? as u64,
        resident_bytes: stats::resident::read()? as u64,
        slack_bytes: LARGE_PAGE_SLACK_BYTES,
    })
}

/// Sets whether freed pages are kept for new allocations. With `false`, all free pages go back to the system now.
pub(crate) fn retain_free_pages(retains: bool) {
    // An allocator without the setting keeps the pages a little longer.
    let _ = decay_settings()
        .and_then(|[kept_ms, at_start]| kept_ms.write(if retains { at_start.read()? } else { 0 }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counters_follow_what_is_allocated() {
        const BYTES: usize = 64 * 1024 * 1024;
        let before = stats().expect("jemalloc is built with its counters");
        let large = vec![1_u8; BYTES];
        let after = stats().expect("as before");
        assert!(after.allocated_bytes >= before.allocated_bytes + BYTES as u64 / 2);
        assert!(after.allocated_bytes <= after.active_bytes);
        assert!(after.active_bytes <= after.resident_bytes);
        assert!(after.name.starts_with("jemalloc-5."), "{}", after.name);
        drop(large);
    }

    #[test]
    fn freed_pages_are_kept_unless_the_process_conserves_memory() {
        let are_kept = || decay_settings().unwrap()[0].read().unwrap() > 0;
        annulet_net::process::set_retention_hook(retain_free_pages);
        for conserves in [false, true, false] {
            annulet_net::process::conserve_memory(conserves);
            annulet_net::process::release_free_memory();
            assert_eq!(are_kept(), !conserves);
        }
    }
}
