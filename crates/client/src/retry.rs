//! The deadline and the back-off of a call that the router does not retry.

use std::pin::Pin;
use std::time::Duration;

use annulet_net::Backoff;
use tokio::time::{Sleep, sleep};

use crate::Error;
use crate::router::refusal;

/// First and longest pause between two attempts.
const PAUSE_FIRST_MS: u64 = 4;
const PAUSE_MS_MAX: u64 = 250;

/// The time that is left for the attempts of one call.
pub(crate) struct RetryBudget {
    timeout: Duration,
    deadline: Pin<Box<Sleep>>,
    backoff: Backoff,
}

impl RetryBudget {
    /// Starts a budget that ends after `timeout`.
    pub(crate) fn new(timeout: Duration) -> Self {
        let backoff = Backoff::new(PAUSE_FIRST_MS, PAUSE_MS_MAX);
        Self { timeout, deadline: Box::pin(sleep(timeout)), backoff }
    }

    /// Postpones the deadline.
    pub(crate) fn extend(&mut self, time: Duration) {
        if let Some(deadline) = self.deadline.deadline().checked_add(time) {
            self.deadline.as_mut().reset(deadline);
        }
    }

    /// Runs a step that precedes the command.
    ///
    /// # Errors
    /// [`Error::TimedOut`] with `sent: false` at the deadline.
    pub(crate) async fn prepare<T>(
        &mut self,
        waiting_for: &str,
        step: impl Future<Output = T>,
    ) -> Result<T, Error> {
        self.limit(false, waiting_for, step).await
    }

    /// Runs the step that sends the command and receives its reply.
    ///
    /// # Errors
    /// [`Error::TimedOut`] with `sent: true` at the deadline.
    pub(crate) async fn send<T>(&mut self, step: impl Future<Output = T>) -> Result<T, Error> {
        self.limit(true, "the answer of a node", step).await
    }

    /// Pauses after an attempt that had no effect.
    ///
    /// # Errors
    /// [`Error::TimedOut`] with `sent: false` and this failure at the deadline.
    pub(crate) async fn back_off(&mut self, failure: String) -> Result<(), Error> {
        let pause = sleep(self.backoff.next_wait());
        self.prepare(&format!("a retry after: {failure}"), pause).await
    }

    async fn limit<T>(
        &mut self,
        sent: bool,
        waiting_for: &str,
        step: impl Future<Output = T>,
    ) -> Result<T, Error> {
        tokio::select! {
            biased;
            output = step => Ok(output),
            () = &mut self.deadline => {
                Err(Error::TimedOut { after: self.timeout, sent, waiting_for: waiting_for.to_owned() })
            }
        }
    }
}

/// Returns whether the server has said that the command did not run, and may run later.
pub(crate) fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Server(error) if refusal(error).is_some())
}
