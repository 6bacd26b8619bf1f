//! Makes requests to a store's service fail before or after they have run.

use std::fmt;
use std::sync::Mutex;

use crate::RemoteError;

type Work = Box<dyn FnOnce() + Send>;

/// What becomes of a request.
pub(crate) enum Fate {
    /// It runs, and its response is lost.
    Unanswered,
    /// It times out, and runs when the test says so.
    Delayed,
    /// Its sender is paused while other work is done. Then it runs and is answered.
    Overtaken(Work),
}

/// The next fault, and the requests that were delayed.
#[derive(Default)]
pub(crate) struct Faults {
    /// The number of requests that are still answered, and the fate of the one after them.
    planned: Mutex<Option<(usize, Fate)>>,
    delayed: Mutex<Vec<Work>>,
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Faults").finish_non_exhaustive()
    }
}

impl Faults {
    /// Plans the fate of the request that follows `position` others.
    pub(crate) fn plan(&self, position: usize, fate: Fate) {
        *self.planned.lock().unwrap() = Some((position, fate));
    }

    /// Cancels the planned fault, and returns whether it had not happened yet.
    pub(crate) fn cancel(&self) -> bool {
        self.planned.lock().unwrap().take().is_some()
    }

    pub(crate) fn run_delayed(&self) {
        let delayed = std::mem::take(&mut *self.delayed.lock().unwrap());
        delayed.into_iter().for_each(|request| request());
    }

    /// Runs a request as its fate says.
    pub(crate) fn request<T>(
        &self,
        run: impl FnOnce() -> Result<T, RemoteError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let planned = self.planned.lock().unwrap().take();
        match planned {
            None => return run(),
            Some((0, Fate::Unanswered)) => drop(run().unwrap()),
            Some((0, Fate::Delayed)) => {
                self.delayed.lock().unwrap().push(Box::new(|| drop(run().unwrap())))
            }
            Some((0, Fate::Overtaken(work))) => {
                work();
                return run();
            }
            Some((position, fate)) => {
                self.plan(position - 1, fate);
                return run();
            }
        }
        Err(RemoteError::Unavailable("timeout".to_owned()))
    }
}
