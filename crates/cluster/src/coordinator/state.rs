//! The facts that the coordinator knows, and the operations that keep them consistent with the store.
//!
//! Every [`Phase`] has the [`Cluster`]. Only a [`Leader`] can change a slot or the ring, and only the phase `Leading` provides one.

mod backoffs;
mod clock;
mod cluster;
mod health;
mod leader;
mod member;
mod migrations;
mod observations;
mod phase;
mod plan;
mod slot_table;
mod step_output;

pub(super) use self::backoffs::{BackoffScope, Route};
pub use self::backoffs::{
    DRAIN_BACKOFF_MAX_MS, MIGRATION_BACKOFF_FIRST_MS, MIGRATION_BACKOFF_MAX_MS,
};
pub(super) use self::clock::{MemberClock, clock_reading};
pub(super) use self::cluster::{BootstrapState, Cluster, TimedAbsence};
pub(super) use self::health::{Demotion, Relapses, STALL_WINDOW_MS};
pub(super) use self::leader::{Leader, LeaderState};
pub(super) use self::member::{HealthCheck, IdTakeover, Member, Standing};
pub(super) use self::migrations::{MigrationBatch, Migrations};
pub(super) use self::observations::{LossHistory, LossRecord};
pub(super) use self::phase::{HaltCause, Phase, Rebuild, ReportedDeparture};
pub(super) use self::plan::{Drain, MemberFacts, Placement, Plan, PlanBasis, PlanRequests, Reason};
