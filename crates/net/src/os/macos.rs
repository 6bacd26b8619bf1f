//! Substitutes on macOS for the functions of `linux.rs`, which documents them. `None` means that a figure is unknown.

use std::fs::File;
use std::io;
use std::process::Command;
use std::sync::LazyLock;

use rustix::time::{ClockId, clock_gettime};
use socket2::Socket;

/// On macOS this clock goes on while the machine sleeps; see clock_gettime(3).
pub(crate) const BOOT_CLOCK: ClockId = ClockId::Monotonic;

/// Does nothing, because nice(3) would lower the priority of the whole process.
pub(crate) fn lower_thread_priority() {}

pub(crate) fn preemption_point() {}

/// Does nothing, so a child outlives a parent that is killed.
pub(crate) fn die_with_parent() -> io::Result<()> {
    Ok(())
}

pub(crate) fn disable_huge_pages() {}

pub(crate) fn limit_unsent(_socket: &Socket, _bytes: u32) -> io::Result<()> {
    Ok(())
}

/// Does nothing, as on a Linux file system that cannot allocate in advance.
pub(crate) fn allocate(_file: &File, _offset: u64, _bytes: u64) -> io::Result<()> {
    Ok(())
}

pub(crate) fn ignored_signals() -> Option<u64> {
    None
}

pub(crate) fn resident_and_mapped_bytes() -> Option<(u64, u64)> {
    None
}

/// Runs sysctl(8) once, because the system call would need `unsafe`.
pub(crate) fn system_memory_bytes() -> Option<u64> {
    static BYTES: LazyLock<Option<u64>> = LazyLock::new(|| {
        let output = Command::new("/usr/sbin/sysctl").args(["-n", "hw.memsize"]).output().ok()?;
        String::from_utf8_lossy(&output.stdout).trim().parse().ok()
    });
    *BYTES
}

pub(crate) fn available_memory_bytes() -> Option<u64> {
    None
}

pub(crate) fn container_limit_bytes() -> Option<u64> {
    None
}

pub(crate) fn free_address_space_bytes() -> Option<u64> {
    None
}

/// Counts the time in the kernel as time in the program.
pub(crate) fn cpu_seconds() -> Option<(f64, f64)> {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Some((time.tv_sec as f64 + time.tv_nsec as f64 / 1e9, 0.0))
}
