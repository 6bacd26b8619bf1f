//! Fairness between the connections of one worker.

use annulet_net::clock;

/// How long a task works before other tasks of its thread run, in microseconds.
const SLICE_MICROS: u64 = 250;
/// Steps after which other tasks run in any case: in the simulator work takes no time.
const STEPS_MAX: u32 = 128;

/// A brief step takes about as long as reading the clock. So the clock is read only after one in this many.
const BRIEF_STEPS: u32 = 16;

/// Long work that is done in steps, with pauses for other tasks of its thread.
pub(crate) struct TimeSlice {
    began_micros: u64,
    steps: u32,
}

impl TimeSlice {
    /// Starts the first time slice.
    pub(crate) fn new() -> Self {
        Self { began_micros: clock::unix_micros(), steps: 0 }
    }

    /// Lets other tasks run if it is their turn. Call it after each step, with no slot locked. True: others have run.
    pub(crate) async fn step(&mut self) -> bool {
        self.steps += 1;
        let worked_micros = clock::unix_micros().abs_diff(self.began_micros);
        let is_over = worked_micros >= SLICE_MICROS || self.steps >= STEPS_MAX;
        if is_over {
            tokio::task::yield_now().await;
            *self = Self::new();
        }
        is_over
    }

    /// Works like [`step`](Self::step), but is cheaper if the step `was_brief`.
    pub(crate) async fn step_with(&mut self, was_brief: bool) -> bool {
        if was_brief && !(self.steps + 1).is_multiple_of(BRIEF_STEPS) {
            self.steps += 1;
            return false;
        }
        self.step().await
    }
}

/// Ends a connection's turn when it has had more than its share. tokio's own budget does not count reads from a socket
/// that is always ready, so that one busy connection would keep its worker for itself.
pub(crate) async fn turn() {
    tokio::task::coop::consume_budget().await;
}
