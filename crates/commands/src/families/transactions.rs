//! Transactions: commands that are queued and then run together, unless a key that is watched has changed.
//!
//! The DataNode keeps the queue. At EXEC it makes one request of it, which is routed like any command on keys: a name that
//! clients cannot call, then for each part a key that determines its slot, and the part:
//!
//! ```text
//! *exec (key part)...     part = a request as clients write it | `C` and a further part of a split request | `W` and a watcher of *watch
//! ```

mod check_memory;
mod exec;
mod specs;
mod watch;

pub use check_memory::CHECK_MEMORY;
pub use exec::{
    COMMIT_STEP, EXEC_PARTS, READ_PARTS, is_interactive, needs_memory, scripts_named_by,
    visit_keys, visit_requests,
};
pub(crate) use specs::ROWS;
pub use watch::{UNWATCH_KEYS, WATCH_KEYS};
