//! Statistics of this process and machine from the operating system and the allocator, and signals between a parent and its children.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::process::{Pid, Signal};

use crate::{clock, os};

/// The number of SIGXFSZ, which a process gets for a write beyond its limit on the size of files.
pub const FILE_SIZE_SIGNAL: i32 = Signal::XFSZ.as_raw();

/// The least time between two reads of the allocator's statistics, which have to be summed over all threads.
const ALLOCATOR_INTERVAL_MS: u64 = 1000;

/// Statistics of the process's allocator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllocatorStats {
    /// Name and version: `jemalloc-5.3.1`.
    pub name: String,
    /// Bytes that the program has allocated.
    pub allocated_bytes: u64,
    /// Bytes of the pages in which the allocations lie.
    pub active_bytes: u64,
    /// Bytes of all pages that the allocator holds, including its own data and free pages that it has not returned yet.
    pub resident_bytes: u64,
    /// Bytes between allocations that are normal for the allocator's page size, and so do not count as fragmentation.
    pub slack_bytes: u64,
}

/// Sends SIGTERM to a child, which must not have been reaped: its process id could then be that of another process.
pub fn terminate(child: &std::process::Child) {
    // This fails only if the child has ended.
    let _ = rustix::process::kill_process(Pid::from_child(child), Signal::TERM);
}

/// Makes the kernel kill this process when the thread ends that has started it. This also holds after `exec`.
/// Does nothing on macOS.
///
/// # Errors
/// When the kernel refuses.
pub fn die_with_parent() -> std::io::Result<()> {
    os::die_with_parent()
}

/// Returns whether SIGHUP would end the process, which it does not under nohup(1). False where that is unknown.
pub fn is_hangup_fatal() -> bool {
    os::ignored_signals().is_some_and(|signals| signals & 1 == 0)
}

/// Returns the process id.
pub fn id() -> u32 {
    #[cfg(not(annulet_sim))]
    return std::process::id();
    #[cfg(annulet_sim)]
    return crate::sim::host();
}

type StatsHook = fn() -> Option<AllocatorStats>;

static STATS_HOOK: OnceLock<StatsHook> = OnceLock::new();
/// The latest statistics, with the time at which they were read.
static CACHED_STATS: Mutex<Option<(u64, AllocatorStats)>> = Mutex::new(None);

/// Sets the function that reads the allocator's statistics. The binary calls it, because it chooses the allocator. Only
/// the first call has an effect.
pub fn set_allocator_stats_hook(hook: StatsHook) {
    STATS_HOOK.get_or_init(|| hook);
}

/// Sets whether the allocator keeps freed pages for reuse. With `false`, it also returns those that it has kept.
type RetentionHook = fn(bool);

static RETENTION_HOOK: OnceLock<RetentionHook> = OnceLock::new();
/// Whether the process [conserves memory](conserve_memory). Locked during each call of the hook, so that the last change wins.
static IS_CONSERVING: Mutex<bool> = Mutex::new(false);

/// Sets the function that tells the allocator whether to keep freed pages. Only the first call has an effect.
pub fn set_retention_hook(hook: RetentionHook) {
    RETENTION_HOOK.get_or_init(|| hook);
}

/// Returns freed memory to the system at once, instead of when the allocator does so itself. Only whole free pages can
/// be returned. Does nothing when [`set_retention_hook`] was not called.
pub fn release_free_memory() {
    #[cfg(annulet_sim)]
    crate::sim::machine::defragment();
    let is_conserving = IS_CONSERVING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(retain) = RETENTION_HOOK.get().filter(|_| !*is_conserving) {
        retain(false);
        retain(true);
    }
}

/// Sets whether the process returns each freed page to the system at once, which costs CPU time. Does nothing when
/// [`set_retention_hook`] was not called.
pub fn conserve_memory(conserves: bool) {
    let mut is_conserving = IS_CONSERVING.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(retain) = RETENTION_HOOK.get().filter(|_| *is_conserving != conserves) {
        *is_conserving = conserves;
        retain(!conserves);
    }
}

static HAS_HUGE_PAGES: AtomicBool = AtomicBool::new(!cfg!(annulet_sim));

/// Returns whether [`prefault`] is useful: the process may get huge pages, and its allocator keeps free ones.
pub fn may_prefault() -> bool {
    HAS_HUGE_PAGES.load(Relaxed)
        && RETENTION_HOOK.get().is_some()
        && IS_CONSERVING.try_lock().is_ok_and(|it| !*it)
}

/// Leaves the allocator a few free megabytes that are resident already. The kernel takes up to a millisecond to clear a huge page, and
/// the thread that touches the page first waits for that.
pub fn prefault() {
    const BYTES: usize = 6 << 20;
    let mut block = Vec::<u8>::with_capacity(BYTES);
    for byte in block.spare_capacity_mut().iter_mut().step_by(1 << 20) {
        std::hint::black_box(byte.write(0));
    }
}

/// Keeps the process from getting further transparent huge pages, until it ends.
pub fn disable_huge_pages() {
    HAS_HUGE_PAGES.store(false, Relaxed);
    #[cfg(not(annulet_sim))]
    os::disable_huge_pages();
}

/// Returns the bytes between allocations in the pages that the allocator uses now; 0 when [`set_allocator_stats_hook`] was not called.
/// Takes tens of microseconds.
pub fn fragmentation_bytes() -> u64 {
    #[cfg(annulet_sim)]
    if let Some(machine) = crate::sim::machine::current() {
        return machine.movable_bytes + machine.lasting_bytes;
    }
    let stats = STATS_HOOK.get().and_then(|hook| hook());
    stats.map_or(0, |stats| {
        stats.active_bytes.saturating_sub(stats.allocated_bytes + stats.slack_bytes)
    })
}

/// Returns the allocator's statistics, which are at most a second old; `None` when [`set_allocator_stats_hook`] was not called.
pub fn allocator() -> Option<AllocatorStats> {
    let hook = STATS_HOOK.get()?;
    let now = clock::boot_millis();
    let mut cached = CACHED_STATS.lock().unwrap_or_else(PoisonError::into_inner);
    match &*cached {
        Some((at, stats)) if now.saturating_sub(*at) < ALLOCATOR_INTERVAL_MS => Some(stats.clone()),
        _ => {
            let stats = hook()?;
            *cached = Some((now, stats.clone()));
            Some(stats)
        }
    }
}

/// Returns the resident memory of the process in bytes; 0 when it is unknown.
pub fn resident_bytes() -> u64 {
    unless_simulated(os::resident_and_mapped_bytes).map_or(0, |(resident, _)| resident)
}

/// Returns the resident memory without mapped files, which the system can take back, in bytes; 0 when it is unknown.
pub fn anonymous_bytes() -> u64 {
    let (resident, mapped) = unless_simulated(os::resident_and_mapped_bytes).unwrap_or_default();
    resident.saturating_sub(mapped)
}

/// Returns the memory of the machine in bytes; 0 when it is unknown.
pub fn system_memory_bytes() -> u64 {
    unless_simulated(os::system_memory_bytes).unwrap_or(0)
}

/// Returns the bytes that the machine can still give to its processes without swapping, if that is known.
pub fn available_memory_bytes() -> Option<u64> {
    unless_simulated(os::available_memory_bytes)
}

static RESERVED_BYTES: AtomicU64 = AtomicU64::new(0);

/// Leaves this many bytes of the machine or container to other processes, but at most half. Call it before [`memory_limit_bytes`].
pub fn reserve_memory(bytes: u64) {
    RESERVED_BYTES.store(bytes, Relaxed);
}

/// Returns how many bytes of memory this process can have: the smallest of the machine's memory, the limit of its
/// container or service, and the address space that was free at the first call.
/// `u64::MAX`: there is no limit. Later calls return the same value.
pub fn memory_limit_bytes() -> u64 {
    static LIMIT: OnceLock<u64> = OnceLock::new();
    #[cfg(annulet_sim)]
    if let Some(machine) = crate::sim::machine::current() {
        return machine.bytes;
    }
    let read = || {
        let shared = os::system_memory_bytes().into_iter().chain(os::container_limit_bytes()).min();
        let own = shared.map(|shared| shared - RESERVED_BYTES.load(Relaxed).min(shared / 2));
        own.into_iter().chain(os::free_address_space_bytes()).min()
    };
    *LIMIT.get_or_init(|| unless_simulated(read).unwrap_or(u64::MAX))
}

/// Returns whether another process of this machine takes its memory from the same limit as this one. In a container, it has to be in the
/// same control group.
pub fn shares_memory_with(pid: u32) -> bool {
    let groups = |process: &str| std::fs::read(format!("/proc/{process}/cgroup")).ok();
    let is_contained = os::container_limit_bytes().is_some_and(|it| it < system_memory_bytes());
    // The first processes of two containers have the same id.
    !is_contained || pid != id() && groups(&pid.to_string()) == groups("self")
}

/// Reads a figure of the real machine, which says nothing about the hosts of a simulation.
fn unless_simulated<T>(read: impl FnOnce() -> Option<T>) -> Option<T> {
    if cfg!(annulet_sim) { None } else { read() }
}

/// Open files that a process needs for other things than clients: its ports and stores, links between nodes, migrations.
const RESERVED_FILES: u64 = 512;

/// Returns how many connections this process can open, each of which is an open file. Raises its limit of open
/// files as far as the system allows.
pub fn connections_max() -> usize {
    #[cfg(not(annulet_sim))]
    let open_files_max = {
        use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
        /// `OPEN_MAX` of macOS, which may refuse its own hard limit, because that is infinite.
        const FALLBACK_FILES: u64 = 10_240;
        let limit = getrlimit(Resource::Nofile);
        let raise = |current| setrlimit(Resource::Nofile, Rlimit { current, ..limit });
        // After two errors the previous limit still holds.
        let _ = raise(limit.maximum).or_else(|_| raise(limit.current.max(Some(FALLBACK_FILES))));
        getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
    };
    #[cfg(annulet_sim)]
    let open_files_max = u64::MAX;
    connection_limit(open_files_max)
}

/// Returns the number of connections for a limit of open files. Where the limit is low, half of it is for other files.
fn connection_limit(open_files_max: u64) -> usize {
    usize::try_from(open_files_max - RESERVED_FILES.min(open_files_max / 2)).unwrap_or(usize::MAX)
}

/// Returns the CPU time of this process in seconds, in the program and in the kernel.
pub fn cpu_seconds() -> (f64, f64) {
    os::cpu_seconds().unwrap_or_default()
}

/// Returns the name of this machine.
pub fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Returns name, release and machine of the operating system.
pub fn operating_system() -> String {
    let uname = rustix::system::uname();
    let [name, release, machine] =
        [uname.sysname(), uname.release(), uname.machine()].map(|part| part.to_string_lossy());
    format!("{name} {release} {machine}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_allocator_is_asked_once_a_second_at_most() {
        static ASKED: AtomicU64 = AtomicU64::new(0);
        assert_eq!(allocator(), None, "no hook is set");
        set_allocator_stats_hook(|| {
            let allocated_bytes = ASKED.fetch_add(1, Relaxed);
            Some(AllocatorStats { allocated_bytes, ..AllocatorStats::default() })
        });
        let started = clock::boot_millis();
        let mut last = 0;
        for _ in 0..1000 {
            last = allocator().map_or(0, |stats| stats.allocated_bytes);
        }
        let seconds = (clock::boot_millis() - started) / ALLOCATOR_INTERVAL_MS;
        assert!(last <= seconds + 1, "asked {last} times in {seconds} s");
    }

    #[test]
    fn a_process_keeps_files_for_itself_and_half_of_the_few() {
        let room =
            [(20_000, 19_488), (1_024, 512), (100, 50), (1, 1), (u64::MAX, usize::MAX - 512)];
        for (open_files_max, connections) in room {
            assert_eq!(connection_limit(open_files_max), connections, "{open_files_max}");
        }
        assert!(connections_max() > 0);
    }

    #[test]
    fn the_process_takes_some_memory_and_the_machine_has_more() {
        assert!(resident_bytes() > 0 && system_memory_bytes() > resident_bytes());
        assert!(operating_system().starts_with("Linux "));
    }

    #[test]
    fn the_limit_is_no_more_than_the_machine_has_and_stays_the_same() {
        let limit = memory_limit_bytes();
        assert!(limit > 0 && limit <= system_memory_bytes());
        assert_eq!(memory_limit_bytes(), limit);
    }
}
