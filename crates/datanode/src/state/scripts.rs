//! The Lua scripts and functions that a node knows.

use std::sync::{Arc, OnceLock};

use annulet_commands::ScriptCache;
use annulet_resp::Args;
use annulet_store::{Db, Entries};

/// A function that returns the text of INFO for a script, given its database and its checked-out slots.
pub(crate) type ScriptInfo =
    Box<dyn Fn(Args<'_>, Db, &[Entries<'_>]) -> Option<String> + Send + Sync>;

/// The scripts and functions of one node.
#[derive(Default)]
pub(crate) struct Scripts {
    pub(crate) cache: ScriptCache,
    /// A client holds this lock while it changes function libraries, so that the code of one library is checked at a time.
    pub(crate) function_change_lock: Arc<tokio::sync::Mutex<()>>,
    /// INFO for scripts. It is set at the start, because scripts run in a layer below the metrics.
    pub(crate) info: OnceLock<ScriptInfo>,
}
