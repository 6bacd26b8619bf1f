//! Carries out the plan: queues the migrations, starts them in batches, and commits or aborts them.

pub(super) mod batches;
mod fallback_replicas;
pub(super) mod limits;
pub(super) mod outcomes;
pub(super) mod queue;
pub(super) mod surplus_replicas;
