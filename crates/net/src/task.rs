//! Threads for work that blocks or takes long. In the simulation, which has one thread, such work is a task of its
//! host.

use std::future::Future;
use std::io;

use tokio::task::JoinHandle;

#[cfg(not(annulet_sim))]
use crate::os;

/// Lets a thread with a higher priority run, between two parts of long work.
///
/// Linux may be configured to interrupt a thread only when it enters the kernel, or at the timer, which comes every 1
/// to 10 ms (`PREEMPT_LAZY`).
pub fn preemption_point() {
    #[cfg(not(annulet_sim))]
    os::preemption_point();
}

/// Sleeps briefly if 250 µs have passed since this thread last slept here. Background threads call this between two steps of their
/// work, with no lock held.
///
/// A worker on the same core can then serve its clients, instead of waiting milliseconds for the end of the caller's time slice. A
/// yield would not do, because Linux ignores it while the worker has had more than its share of the core. The sleep is longer if
/// other threads of the process have used all cores during its first part, so that the workers keep most of the time.
pub fn pace() {
    #[cfg(not(annulet_sim))]
    {
        const WORK_NANOS: u64 = 250_000;
        const PAUSE: std::time::Duration = std::time::Duration::from_micros(50);
        const BUSY_PAUSE: std::time::Duration = std::time::Duration::from_micros(400);
        static CORES: std::sync::LazyLock<u64> = std::sync::LazyLock::new(|| cores() as u64);
        thread_local! { static RESUMED_NANOS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) }; }
        if crate::clock::monotonic_nanos() >= RESUMED_NANOS.get() + WORK_NANOS {
            let cpu_nanos = crate::clock::process_cpu_nanos();
            let began_nanos = crate::clock::monotonic_nanos();
            std::thread::sleep(PAUSE);
            let available_nanos = *CORES * (crate::clock::monotonic_nanos() - began_nanos);
            if crate::clock::process_cpu_nanos() - cpu_nanos >= available_nanos / 10 * 9 {
                std::thread::sleep(BUSY_PAUSE);
            }
            RESUMED_NANOS.set(crate::clock::monotonic_nanos());
        }
    }
}

/// Runs `work` like [`thread`], with a lower priority than threads that serve clients.
///
/// # Errors
/// When the thread cannot be spawned.
pub fn background_thread<W, F>(name: &str, work: W) -> io::Result<()>
where
    W: FnOnce() -> F + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    thread(name, move || {
        #[cfg(not(annulet_sim))]
        os::lower_thread_priority();
        work()
    })
}

/// Runs the future that `work` returns on a thread of its own, with a runtime for it and for the tasks that it spawns
/// locally.
///
/// # Errors
/// When the thread cannot be spawned.
#[cfg(not(annulet_sim))]
pub fn thread<W, F>(name: &str, work: W) -> io::Result<()>
where
    W: FnOnce() -> F + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || tokio::task::LocalSet::new().block_on(&runtime, work()))?;
    Ok(())
}

/// Runs the future that `work` returns on a simulated thread.
///
/// # Errors
/// None.
#[cfg(annulet_sim)]
pub fn thread<W, F>(name: &str, work: W) -> io::Result<()>
where
    W: FnOnce() -> F + Send + 'static,
    F: Future<Output = ()> + 'static,
{
    crate::sim::thread::spawn(name, work());
    Ok(())
}

/// Returns for how many microseconds the current [`thread`] has not been idle. Unlike CPU time, this includes waiting for a processor or a lock.
/// In the simulation, work takes no time and the result is 0.
pub fn busy_micros() -> u64 {
    if cfg!(annulet_sim) {
        return 0;
    }
    tokio::runtime::Handle::current().metrics().worker_total_busy_duration(0).as_micros() as u64
}

/// Spawns a task that may call [`thread`], which in the simulation only local tasks can. Must be called inside a tokio runtime.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    #[cfg(annulet_sim)]
    return tokio::task::spawn_local(task);
    #[cfg(not(annulet_sim))]
    tokio::spawn(task)
}

/// Runs long work on a background thread. Must be called inside a tokio runtime.
#[cfg(not(annulet_sim))]
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::task::spawn_blocking(move || {
        os::lower_thread_priority();
        work()
    })
}

/// Runs `work` as a task of the simulated host.
#[cfg(annulet_sim)]
pub fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(async move { work() })
}

/// Runs `work` on a background thread of its own and waits until that thread has ended; `None` when no thread can be
/// started.
#[cfg(not(annulet_sim))]
pub fn on_new_thread<T: Send + 'static>(
    name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let thread = std::thread::Builder::new().name(name.to_owned());
    let thread = thread.spawn(move || {
        os::lower_thread_priority();
        work()
    });
    let thread = thread.ok()?;
    thread.join().ok()
}

/// Runs `work` at once.
#[cfg(annulet_sim)]
pub fn on_new_thread<T: Send + 'static>(
    _name: &str,
    work: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    Some(work())
}

/// Runs work that waits for the disk or for etcd, on this thread.
#[cfg(not(annulet_sim))]
pub async fn on_disk<T>(work: impl FnOnce() -> T) -> T {
    work()
}

/// Runs `work` in the middle of the virtual time that a disk takes: a host may crash before the data is durable, or
/// after that but before its caller knows.
#[cfg(annulet_sim)]
pub async fn on_disk<T>(work: impl FnOnce() -> T) -> T {
    tokio::time::sleep(crate::sim::disk_latency()).await;
    let (done, blocked_until) = crate::sim::thread::measure_blocking(work);
    let blocked = blocked_until.saturating_sub(crate::sim::elapsed());
    tokio::time::sleep(crate::sim::disk_latency().max(blocked)).await;
    done
}

/// Runs work that waits for the disk on another thread, with the usual priority. Must be called inside a tokio runtime.
#[cfg(not(annulet_sim))]
pub fn spawn_on_disk<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::task::spawn_blocking(work)
}

/// Runs `work` like [`on_disk`], as a task of the simulated host.
#[cfg(annulet_sim)]
pub fn spawn_on_disk<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    tokio::spawn(on_disk(work))
}

/// Returns the number of cores that the process may use. It is fixed in the simulation, so that no run depends on the machine.
pub fn cores() -> usize {
    if cfg!(annulet_sim) { 4 } else { std::thread::available_parallelism().map_or(1, usize::from) }
}

/// Runs `work` on as many threads as there are cores, `threads_max` at most, and returns the result of each.
#[cfg(not(annulet_sim))]
pub fn in_parallel<T: Send>(threads_max: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    let threads = cores().min(threads_max);
    std::thread::scope(|scope| {
        // If no thread can be started, this one does all the work.
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, &work).ok();
        let others: Vec<_> = (1..threads).filter_map(spawn).collect();
        let own = work();
        let joined = others
            .into_iter()
            .map(|it| it.join().unwrap_or_else(|it| std::panic::resume_unwind(it)));
        joined.chain([own]).collect()
    })
}

/// Runs `work` once.
#[cfg(annulet_sim)]
pub fn in_parallel<T: Send>(_threads_max: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    vec![work()]
}
