//! The threads that run commands which occupy their slots for long, so that no thread that serves clients has to.

use std::io;
use std::time::Duration;

use annulet_net::{clock, task};
use annulet_ring::Slot;
use tokio::sync::{mpsc, oneshot};

use super::stats::set_worker;

/// Capacity of the queue of one thread. Connections wait when it is full.
const QUEUED_MAX: usize = 1024;
/// The thread pauses for this part of the time for which it works, so that the commands that waited run before the next piece of work.
const PAUSE_PART: u32 = 8;
/// Shorter pauses are put together: the shortest sleep takes a millisecond.
const PAUSE_MIN: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(50);

type Work = Box<dyn FnOnce() + Send>;

/// Threads that do one piece of work after another.
#[derive(Debug)]
pub(crate) struct OffloadPool(Vec<mpsc::Sender<Work>>);

impl OffloadPool {
    /// Starts `threads` threads. Their commands are counted as those of the workers from number `first` on.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub(crate) fn start(threads: usize, first: usize) -> io::Result<Self> {
        let mut queues = Vec::new();
        for index in 0..threads {
            let (queue, works) = mpsc::channel(QUEUED_MAX);
            task::thread(&format!("annulet-long-{index}"), move || compute(first + index, works))?;
            queues.push(queue);
        }
        Ok(Self(queues))
    }

    /// Runs work that keeps `slot` from other commands, after all such work that came before. `None`: the process ends.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        slot: Slot,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let (sender, result) = oneshot::channel();
        // The result is not needed any more if nobody receives it.
        let work = move || drop(sender.send(work()));
        self.0[slot.index() % self.0.len()].send(Box::new(work)).await.ok()?;
        result.await.ok()
    }
}

async fn compute(index: usize, mut works: mpsc::Receiver<Work>) {
    set_worker(index);
    let mut due = Duration::ZERO;
    while let Some(work) = works.recv().await {
        let began = clock::monotonic_nanos();
        work();
        due += Duration::from_nanos(clock::monotonic_nanos().saturating_sub(began)) / PAUSE_PART;
        if due >= PAUSE_MIN {
            tokio::time::sleep(due.min(PAUSE_MAX)).await;
            due = Duration::ZERO;
        }
    }
}
