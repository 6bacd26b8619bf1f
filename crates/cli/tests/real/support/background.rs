//! Clients that work while a test does something else.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

/// Work on another thread that goes on until it is stopped.
pub(crate) struct BackgroundTask<T> {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<T>,
}

impl<T: Send + 'static> BackgroundTask<T> {
    /// Starts a thread; `run` ends when the flag is set.
    pub(crate) fn start(run: impl FnOnce(&AtomicBool) -> T + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&stop);
        Self { stop, thread: std::thread::spawn(move || run(&seen)) }
    }

    /// Sets the flag and returns what the thread has found.
    pub(crate) fn stop(self) -> T {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("a thread that did not panic")
    }
}
