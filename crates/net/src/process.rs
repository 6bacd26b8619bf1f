//! Statistics of this process and machine from the operating system and the allocator, and signals between a parent and its children.

mod memory_limit;

use std::io::Read;
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::process::{Pid, Signal};

use crate::clock;

pub use memory_limit::{memory_limit_bytes, reserve_memory};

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
}

/// Sends SIGTERM to a child, which must not have been reaped: its process id could then be that of another process.
pub fn terminate(child: &std::process::Child) {
    // This fails only if the child has ended.
    let _ = rustix::process::kill_process(Pid::from_child(child), Signal::TERM);
}

/// Makes the kernel kill this process when the thread ends that has started it. This also holds after `exec`.
///
/// # Errors
/// When the kernel refuses.
pub fn die_with_parent() -> std::io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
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

/// Keeps the process from getting further transparent huge pages, until it ends.
pub fn disable_huge_pages() {
    // After a failure the process only needs more memory.
    #[cfg(all(target_os = "linux", not(annulet_sim)))]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Returns the bytes between allocations in the pages that the allocator uses now; 0 when [`set_allocator_stats_hook`] was not called.
/// Takes tens of microseconds.
pub fn fragmentation_bytes() -> u64 {
    let stats = STATS_HOOK.get().and_then(|hook| hook());
    stats.map_or(0, |stats| stats.active_bytes.saturating_sub(stats.allocated_bytes))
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
    statm_bytes(1)
}

/// Returns the resident memory without mapped files, which the system can take back, in bytes.
pub fn anonymous_bytes() -> u64 {
    statm_bytes(1).saturating_sub(statm_bytes(2))
}

fn statm_bytes(field: usize) -> u64 {
    // The memory of the simulator says nothing about its hosts.
    if cfg!(annulet_sim) {
        return 0;
    }
    let statm = read_line("/proc/self/statm").unwrap_or_default();
    let pages =
        statm.split_ascii_whitespace().nth(field).and_then(|pages| pages.parse::<u64>().ok());
    pages.map_or(0, |pages| pages * rustix::param::page_size() as u64)
}

/// Returns the memory of the machine in bytes; 0 when it is unknown.
pub fn system_memory_bytes() -> u64 {
    kibibytes("/proc/meminfo", "MemTotal:")
}

/// Returns the bytes that the machine can still give to its processes without swapping, if that is known.
pub fn available_memory_bytes() -> Option<u64> {
    Some(kibibytes("/proc/meminfo", "MemAvailable:")).filter(|bytes| *bytes > 0)
}

/// Open files that a process needs for other things than clients: its ports and stores, links between nodes, migrations.
const RESERVED_FILES: u64 = 512;

/// Returns how many connections this process can open, each of which is an open file. Raises its limit of open
/// files as far as the system allows.
pub fn connections_max() -> usize {
    #[cfg(not(annulet_sim))]
    let open_files_max = {
        use rustix::process::{Resource, getrlimit, setrlimit};
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        // On an error the previous limit still holds.
        let _ = setrlimit(Resource::Nofile, limit);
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
    // Fields 14 and 15 of /proc/self/stat, in clock ticks; the program's name before them may contain spaces.
    let read = || -> Option<(f64, f64)> {
        let stat = read_line("/proc/self/stat")?;
        let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
        let per_second = rustix::param::clock_ticks_per_second() as f64;
        let mut seconds = || Some(fields.next()?.parse::<f64>().ok()? / per_second);
        Some((seconds()?, seconds()?))
    };
    read().unwrap_or_default()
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

/// Returns the first KiB of a file of `/proc` that has one line. That takes half as many system calls as reading the file to its end.
fn read_line(file: &str) -> Option<String> {
    let mut buffer = [0; 1024];
    let length = std::fs::File::open(file).ok()?.read(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

fn kibibytes(file: &str, field: &str) -> u64 {
    // The machine of the simulator says nothing about its hosts.
    if cfg!(annulet_sim) {
        return 0;
    }
    let read = || -> Option<u64> {
        let text = std::fs::read_to_string(file).ok()?;
        let rest = text.lines().find_map(|line| line.strip_prefix(field))?;
        rest.trim().strip_suffix("kB")?.trim().parse().ok()
    };
    read().map_or(0, |kibibytes: u64| kibibytes * 1024)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn the_allocator_is_asked_once_a_second_at_most() {
        static ASKED: AtomicU64 = AtomicU64::new(0);
        assert_eq!(allocator(), None, "no hook is set");
        set_allocator_stats_hook(|| {
            let allocated_bytes = ASKED.fetch_add(1, Ordering::Relaxed);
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
}
