//! Runs commands on the slots of this node. Clients, peers, blocked clients and offload threads all take one path:
//!
//! ```text
//! admission::admit  ->  Invocation::invoke  ->  Invocation::finish  ->  accounting::record
//! owner? busy?          the command,            serve blocked clients   on the client's node,
//! memory? lock          events, messages        when unlocked           once per request
//! ```
//!
//! [`run::execute`] takes the first three steps on the calling worker. A command that would keep the worker for more than a few
//! milliseconds ends with `NeedsOffload` and has changed nothing; a script or transaction is rolled back for that.
//! [`offload::run`] then takes the same steps on a background thread, with the slots unlocked: a read works on a snapshot of its
//! values, anything else checks the entries of its slots out, which makes the slots *busy*.
//! A command that needs a spilled value ends with `NeedsOffload` too, but only the read from disk leaves the worker: see [`load`].
//!
//! A request with keys in several slots reaches this layer in [steps](step), which take the same path.
//!
//! A read of all slots, such as DBSIZE, takes that path only for the slots whose [key counts](key_counts) do not answer it.
//!
//! Invariants
//! - A slot is locked for milliseconds at most, and never across an `await`. Several are locked in ascending order.
//! - A command that returns [`NotRun`](call::NotRun) has had no effect and has written no reply. Its caller may run it again,
//!   on any node.
//! - Messages and keyspace events are published before the next command can run on the slot, so they stay in order.
//! - A reply is sent only when its [hold](crate::gated) is released. The asynchronous functions here wait for that. The other functions
//!   return the hold together with the result.
//! - This layer talks to no other node.

pub(crate) mod accounting;
mod admission;
pub(crate) mod blocking;
pub(crate) mod call;
pub(crate) mod gather;
pub(crate) mod interactive;
mod invocation;
mod invoke;
mod key_counts;
pub(crate) mod key_locks;
pub(crate) mod latency;
mod load;
mod locked_slots;
mod messages;
pub(crate) mod mode_switch;
pub(crate) mod offload;
mod oom_advice;
mod participant;
pub(crate) mod read_leases;
mod recall;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod step;
mod supervisor;
pub(crate) mod unblock;
pub(crate) mod wait;
pub(crate) mod wait_reason;
mod workspaces;
