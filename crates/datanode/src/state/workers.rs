//! The threads that serve clients, and those that migrate slots: one single-threaded runtime each, which keeps a
//! connection for its whole life. Threads that migrate slots have a lower priority.

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::task::Poll;

use annulet_net::{clock, task};
use tokio::sync::mpsc;

use super::stats::set_worker;

/// Capacity of the task queue of a worker. The accepting side waits when all queues are full.
const TASKS_QUEUED_MAX: usize = 1024;

/// A worker that has taken no task from its queue for this long gets no more while others take theirs.
const BEHIND_MS: u64 = 20;

/// Number of threads that migrate slots: one of them sends or receives more than a million small keys a second.
const MIGRATION_THREADS: usize = 2;

type Task = Box<dyn FnOnce(Rc<Worker>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// What the connections of one worker share.
pub(crate) struct Worker {
    /// The worker's index among the workers of the process.
    pub(crate) index: usize,
    locals: RefCell<Vec<Rc<dyn Any>>>,
}

impl Worker {
    /// Creates the state for a thread that serves no clients, but needs links to other nodes.
    pub(crate) fn without_clients() -> Rc<Self> {
        Rc::new(Self { index: 0, locals: RefCell::default() })
    }

    /// Returns this worker's value of type `T`, such as its links or buffers. A `thread_local!` would not do: in the simulator
    /// all workers share one thread.
    pub(crate) fn local<T: Any + Default>(&self) -> Rc<T> {
        let mut locals = self.locals.borrow_mut();
        locals.iter().find_map(|local| Rc::clone(local).downcast().ok()).unwrap_or_else(|| {
            let local = Rc::<T>::default();
            locals.push(Rc::clone(&local) as Rc<dyn Any>);
            local
        })
    }
}

/// The worker threads of a process. In `annulet dev` all nodes share them.
#[derive(Debug)]
pub struct Workers {
    serving: Vec<TaskQueue>,
    migrating: Vec<TaskQueue>,
}

/// The sending side of one worker's task queue.
#[derive(Debug)]
struct TaskQueue {
    tasks: mpsc::Sender<Task>,
    /// Number of connections that the worker serves or is about to serve.
    connections: Arc<AtomicUsize>,
    times: Arc<WorkerTimes>,
}

/// The times that a worker updates whenever it takes a task.
#[derive(Debug, Default)]
struct WorkerTimes {
    /// When the worker last took a task, or got one while its queue was empty, in boot milliseconds.
    taken_ms: AtomicU64,
    /// For how many microseconds the worker has not been idle.
    busy_micros: AtomicU64,
}

impl Workers {
    /// Starts `threads` workers; 0 means one per core.
    ///
    /// # Errors
    /// When the operating system gives no thread.
    pub fn start(threads: usize) -> io::Result<Arc<Self>> {
        let threads = match threads {
            0 => std::thread::available_parallelism().map_or(1, usize::from),
            given => given,
        };
        let mut workers = Self { serving: Vec::new(), migrating: Vec::new() };
        for index in 0..threads {
            let (queue, tasks) = TaskQueue::new();
            let times = Arc::clone(&queue.times);
            task::thread(&format!("annulet-worker-{index}"), move || work(index, tasks, times))?;
            workers.serving.push(queue);
        }
        for index in 0..MIGRATION_THREADS {
            let (queue, tasks) = TaskQueue::new();
            let times = Arc::clone(&queue.times);
            let work = move || work(threads + index, tasks, times);
            task::background_thread(&format!("annulet-migration-{index}"), work)?;
            workers.migrating.push(queue);
        }
        Ok(Arc::new(workers))
    }

    /// The number of workers that serve clients.
    pub fn count(&self) -> usize {
        self.serving.len()
    }

    /// Returns for each worker how many microseconds it has not been idle, up to its latest [ping](Self::ping).
    pub(crate) fn busy_micros(&self) -> Vec<u64> {
        self.serving.iter().map(|queue| queue.times.busy_micros.load(Ordering::Relaxed)).collect()
    }

    /// Gives an empty task to each worker that has taken all its tasks. Returns since when the slowest of the other workers has taken
    /// none, in boot milliseconds.
    pub(crate) fn ping(&self) -> Option<u64> {
        let ping = |queue: &TaskQueue| {
            if queue.tasks.capacity() < TASKS_QUEUED_MAX {
                return Some(queue.times.taken_ms.load(Ordering::Relaxed));
            }
            queue.times.taken_ms.store(clock::boot_millis(), Ordering::Relaxed);
            // Fails only if the queue has filled meanwhile, or the process ends.
            let _ = queue.tasks.try_send(Box::new(|_| Box::pin(async {})));
            None
        };
        self.serving.iter().filter_map(ping).min()
    }

    /// Runs a connection on the worker with the fewest.
    pub(crate) async fn spawn<F, T>(&self, serve: F)
    where
        F: FnOnce(Rc<Worker>) -> T + Send + 'static,
        T: Future<Output = ()> + 'static,
    {
        TaskQueue::spawn(&self.serving, serve).await;
    }

    /// Runs the sending or receiving side of a migration on the migration thread with the fewest tasks.
    pub(crate) async fn spawn_migration<T>(&self, work: impl FnOnce() -> T + Send + 'static)
    where
        T: Future<Output = ()> + 'static,
    {
        TaskQueue::spawn(&self.migrating, |_| work()).await;
    }
}

impl TaskQueue {
    fn new() -> (Self, mpsc::Receiver<Task>) {
        let (sender, tasks) = mpsc::channel(TASKS_QUEUED_MAX);
        let (connections, times) = Default::default();
        (Self { tasks: sender, connections, times }, tasks)
    }

    /// Runs a task on the worker with the fewest. While that one's queue is full, the first one with room gets it.
    async fn spawn<F, T>(queues: &[Self], serve: F)
    where
        F: FnOnce(Rc<Worker>) -> T + Send + 'static,
        T: Future<Output = ()> + 'static,
    {
        // Fails only when the process ends.
        let Some((queue, place)) = Self::place(queues).await else { return };
        if queue.tasks.capacity() + 1 == TASKS_QUEUED_MAX {
            queue.times.taken_ms.store(clock::boot_millis(), Ordering::Relaxed);
        }
        queue.connections.fetch_add(1, Ordering::Relaxed);
        let connections = Arc::clone(&queue.connections);
        place.send(Box::new(move |worker| {
            // Boxed: a future that awaits another by value holds it twice.
            let served = Box::pin(serve(worker));
            Box::pin(async move {
                served.await;
                connections.fetch_sub(1, Ordering::Relaxed);
            })
        }));
    }

    /// Returns whether the worker has taken no task for a while although some are queued: it is busy with long work.
    fn is_behind(&self, now_ms: u64) -> bool {
        self.tasks.capacity() < TASKS_QUEUED_MAX
            && now_ms.saturating_sub(self.times.taken_ms.load(Ordering::Relaxed)) > BEHIND_MS
    }

    /// Waits for room in a queue, preferably that of the worker with the fewest connections.
    async fn place(queues: &[Self]) -> Option<(&Self, mpsc::Permit<'_, Task>)> {
        let mut queues: Vec<&Self> = queues.iter().collect();
        let now_ms = clock::boot_millis();
        queues.sort_by_key(|queue| {
            (queue.is_behind(now_ms), queue.connections.load(Ordering::Relaxed))
        });
        let mut places: Vec<_> =
            queues.into_iter().map(|queue| (queue, Box::pin(queue.tasks.reserve()))).collect();
        std::future::poll_fn(|cx| {
            let mut ready =
                places.iter_mut().filter_map(|(queue, place)| match place.as_mut().poll(cx) {
                    Poll::Ready(place) => Some(place.ok().map(|place| (*queue, place))),
                    Poll::Pending => None,
                });
            ready.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

async fn work(index: usize, mut tasks: mpsc::Receiver<Task>, times: Arc<WorkerTimes>) {
    set_worker(index);
    let worker = Rc::new(Worker { index, locals: RefCell::default() });
    while let Some(task) = tasks.recv().await {
        times.busy_micros.store(task::busy_micros(), Ordering::Relaxed);
        times.taken_ms.store(clock::boot_millis(), Ordering::Relaxed);
        tokio::task::spawn_local(task(Rc::clone(&worker)));
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_worker_that_is_busy_for_long_does_not_keep_connections_from_the_others() {
        let workers = Workers::start(2).expect("threads");
        let (release, released) = std::sync::mpsc::channel::<()>();
        let (started, start) = tokio::sync::oneshot::channel();
        let work = async move |_| {
            let _ = started.send(());
            let _ = released.recv();
        };
        workers.spawn(work).await;
        // The worker takes no more tasks from here on.
        start.await.expect("a worker");
        let (sender, mut served) = mpsc::unbounded_channel();
        // More than one queue takes; the rest stays with the other worker.
        let connections = 3 * TASKS_QUEUED_MAX;
        for _ in 0..connections {
            let sender = sender.clone();
            workers
                .spawn(async move |_| {
                    let _ = sender.send(());
                    std::future::pending::<()>().await;
                })
                .await;
        }
        for _ in 0..connections - TASKS_QUEUED_MAX {
            let served = tokio::time::timeout(Duration::from_secs(20), served.recv());
            served.await.expect("served while one worker is busy");
        }
        drop(release);
    }
}
