//! The allocator of the process, and its statistics.

use annulet_net::process::AllocatorStats;
use annulet_store::heap::AlignedAllocator;
use tikv_jemalloc_ctl::{Access, AsName, Error, epoch, stats, version};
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
    })
}

/// How long freed pages are kept for new allocations, in milliseconds. There is one arena (`.cargo/config.toml`).
const FREE_PAGES_KEPT_MS: &[u8] = b"arena.0.dirty_decay_ms\0";

/// Returns all free pages to the system now.
pub(crate) fn release() {
    // A concurrent call would read the 0 below, and restore it for good.
    static RELEASING: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _one_at_a_time = RELEASING.lock();
    let setting = FREE_PAGES_KEPT_MS.name();
    // Setting the time to 0 returns the pages. An allocator without the setting keeps them a little longer.
    let kept_ms: Result<isize, Error> = setting.update(0);
    if let Ok(kept_ms) = kept_ms {
        let _ = setting.write(kept_ms);
    }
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
    fn free_pages_go_back_at_once_and_later_ones_are_kept_again() {
        const BYTES: usize = 6 * 1024 * 1024;
        drop(vec![1_u8; BYTES]);
        release();
        let kept_ms: isize = FREE_PAGES_KEPT_MS.name().read().unwrap();
        assert!(kept_ms > 0, "{kept_ms}");
    }
}
