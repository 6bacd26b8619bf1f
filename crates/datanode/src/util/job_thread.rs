//! A thread for control work that locks slots.
//!
//! The control runtime sends heartbeats, answers probes and accepts connections. A worker may hold a slot's lock, so
//! the control runtime never takes one: it sends such work to this thread and continues.

use std::io;

use annulet_net::task;
use tokio::sync::{mpsc, oneshot};

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs one after another on a thread of its own, which ends when this is dropped.
#[derive(Debug, Clone)]
pub(crate) struct JobThread {
    // Unbounded: only the control link and a drain send jobs, and each waits for its last one.
    jobs: mpsc::UnboundedSender<Job>,
}

impl JobThread {
    /// Starts the thread.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub(crate) fn start() -> io::Result<Self> {
        let (jobs, mut queue) = mpsc::unbounded_channel::<Job>();
        task::thread("annulet-slots", move || async move {
            while let Some(job) = queue.recv().await {
                job();
            }
        })?;
        Ok(Self { jobs })
    }

    /// Queues `job`; the receiver gets its result. Cancelling the receiver does not cancel the job.
    pub(crate) fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, result) = oneshot::channel();
        let job: Job = Box::new(move || drop(sender.send(job())));
        // The thread lives as long as this sender.
        let _ = self.jobs.send(job);
        result
    }
}
