//! The system calls and the files in `/proc` that only Linux has.

mod cgroups;

use std::cell::Cell;
use std::fs::{File, read_to_string};
use std::io::{self, Read};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::process::{Resource, Signal, getrlimit};
use rustix::time::ClockId;
use socket2::Socket;

pub(crate) use cgroups::container_limit_bytes;

/// The clock that never goes back, and that goes on while the machine is suspended.
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Boottime;

/// Added to the niceness of background threads. It gives them a third of the weight of other threads: they yield to
/// threads that are rarely busy, and still make progress beside those that always are. See nice(2).
const BACKGROUND_NICE: i32 = 5;

/// Lowers the priority of this thread. Later calls on the same thread do nothing.
pub(crate) fn lower_thread_priority() {
    thread_local! { static IS_LOWERED: Cell<bool> = const { Cell::new(false) }; }
    if !IS_LOWERED.replace(true) {
        // Without it everything works, with higher latencies.
        let _ = rustix::process::nice(BACKGROUND_NICE);
    }
}

/// Enters the kernel with the shortest system call. `sched_yield` would also yield to threads with the same priority.
pub(crate) fn preemption_point() {
    let _ = rustix::process::getpid();
}

/// Makes the kernel kill this process when the thread ends that has started it.
pub(crate) fn die_with_parent() -> io::Result<()> {
    Ok(rustix::process::set_parent_process_death_signal(Some(Signal::KILL))?)
}

/// Keeps the process from getting further transparent huge pages.
pub(crate) fn disable_huge_pages() {
    // After a failure the process only needs more memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Makes a connection writable only while the kernel has less than `bytes` unsent bytes for it.
pub(crate) fn limit_unsent(socket: &Socket, bytes: u32) -> io::Result<()> {
    socket.set_tcp_notsent_lowat(bytes)
}

/// Allocates disk space for `bytes` from `offset` on, if the file system can. The length of the file stays.
pub(crate) fn allocate(file: &File, offset: u64, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::KEEP_SIZE, offset, bytes) {
        Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Returns the signals that this process ignores, as a bit mask in which signal 1 is the lowest bit.
pub(crate) fn ignored_signals() -> Option<u64> {
    u64::from_str_radix(&field("/proc/self/status", "SigIgn:")?, 16).ok()
}

/// Returns the resident memory of the process, and the part of it that holds mapped files, in bytes.
pub(crate) fn resident_and_mapped_bytes() -> Option<(u64, u64)> {
    let statm = read_line("/proc/self/statm")?;
    let mut fields = statm.split_ascii_whitespace().skip(1);
    let page_bytes = rustix::param::page_size() as u64;
    let mut bytes = || Some(fields.next()?.parse::<u64>().ok()? * page_bytes);
    Some((bytes()?, bytes()?))
}

/// Returns the memory of the machine in bytes.
pub(crate) fn system_memory_bytes() -> Option<u64> {
    size_field("/proc/meminfo", "MemTotal:")
}

/// Returns the bytes that the machine can still give to its processes without swapping.
pub(crate) fn available_memory_bytes() -> Option<u64> {
    size_field("/proc/meminfo", "MemAvailable:")
}

/// Returns the address space that `ulimit -v` leaves. Threads and the allocator reserve addresses that they do not use.
pub(crate) fn free_address_space_bytes() -> Option<u64> {
    let mapped = size_field("/proc/self/status", "VmSize:").unwrap_or(0);
    getrlimit(Resource::As).current.map(|limit| limit.saturating_sub(mapped))
}

/// Returns the CPU time of this process in seconds, in the program and in the kernel.
pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
    // Fields 14 and 15, in clock ticks. The program's name before them may contain spaces.
    let stat = read_line("/proc/self/stat")?;
    let mut fields = stat.rsplit_once(')')?.1.split_ascii_whitespace().skip(11);
    let per_second = rustix::param::clock_ticks_per_second() as f64;
    let mut seconds = || Some(fields.next()?.parse::<f64>().ok()? / per_second);
    Some((seconds()?, seconds()?))
}

/// Returns the first KiB of a file that has one line. That takes half as many system calls as reading the file to its end.
fn read_line(file: &str) -> Option<String> {
    let mut buffer = [0; 1024];
    let length = File::open(file).ok()?.read(&mut buffer).ok()?;
    Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
}

/// Returns the rest of the line of a file that begins with `name`.
fn field(file: &str, name: &str) -> Option<String> {
    let text = read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(name)).map(|rest| rest.trim().to_owned())
}

/// Returns the bytes that a line such as `MemTotal: 1024 kB` states.
fn size_field(file: &str, name: &str) -> Option<u64> {
    Some(field(file, name)?.strip_suffix("kB")?.trim().parse::<u64>().ok()? * 1024)
}
