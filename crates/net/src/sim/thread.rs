//! Simulated threads. Each is a set of local tasks, which can be stuck while the rest of its process runs.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::task::ready;
use std::time::Duration;

use tokio::task::LocalSet;
use tokio::time::Sleep;

use super::{elapsed, host};

thread_local! {
    static STALLS: RefCell<Vec<Stall>> = RefCell::default();
    /// The virtual time at which the last system call of the running code would have returned.
    static BLOCKED_UNTIL: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// A period in which some threads of a host do not run.
#[derive(Debug)]
struct Stall {
    host: u32,
    name_prefix: &'static str,
    until: Duration,
}

/// Stops the threads of a process whose names begin with `name_prefix`, until a virtual time.
pub fn stall(host: u32, name_prefix: &'static str, until: Duration) {
    STALLS.with_borrow_mut(|stalls| stalls.push(Stall { host, name_prefix, until }));
}

/// Forgets the stalls of a host's previous process.
pub(super) fn clear(host: u32) {
    STALLS.with_borrow_mut(|stalls| stalls.retain(|stall| stall.host != host));
}

/// Runs `work` and the local tasks that it spawns as a thread of the current host. The threads that it starts are stuck with it.
pub(crate) fn spawn(name: &str, work: impl Future<Output = ()> + 'static) {
    let tasks = LocalSet::new();
    tasks.spawn_local(work);
    tokio::task::spawn_local(run(name.to_owned(), tasks));
}

async fn run(name: String, tasks: LocalSet) {
    let host = host();
    let mut tasks = pin!(tasks);
    let mut blocked_until = Duration::ZERO;
    let mut timer: Option<Pin<Box<Sleep>>> = None;
    std::future::poll_fn(|cx| {
        let until = blocked_until.max(stalled_until(host, &name));
        if !until.is_zero() && elapsed() < until {
            ready!(timer.insert(Box::pin(tokio::time::sleep(until - elapsed()))).as_mut().poll(cx));
        }
        let poll;
        (poll, blocked_until) = measure_blocking(|| tasks.as_mut().poll(cx));
        poll
    })
    .await;
}

fn stalled_until(host: u32, name: &str) -> Duration {
    STALLS.with_borrow(|stalls| {
        let matching =
            stalls.iter().filter(|it| it.host == host && name.starts_with(it.name_prefix));
        matching.map(|stall| stall.until).max().unwrap_or_default()
    })
}

/// Notes a system call that hangs until a virtual time. The call has to return at once, so its thread is stuck when it next yields.
pub(crate) fn block(until: Duration) {
    BLOCKED_UNTIL.set(until.max(BLOCKED_UNTIL.get()));
}

/// Runs `work`. Also returns the virtual time until which its system calls [hang](block).
pub(crate) fn measure_blocking<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let outer = BLOCKED_UNTIL.take();
    let done = work();
    (done, BLOCKED_UNTIL.replace(outer))
}
