//! Commands on Lua scripts and functions.

pub(crate) mod eval;
pub(crate) mod fcall;
pub(crate) mod function;
pub(crate) mod script;

use crate::api::spec::Spec;

pub use eval::{ScriptSource, compile_script, engines_bytes as lua_bytes, no_script};
pub use script::is_flush as is_script_flush;
pub use script::{KillOutcome, is_kill_forced};

/// The rows of these commands, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &eval::EVAL,
    &eval::EVALSHA,
    &eval::EVALSHA_RO,
    &eval::EVAL_RO,
    &fcall::FCALL,
    &fcall::FCALL_RO,
    &function::FUNCTION,
    &function::DELETE,
    &function::DUMP,
    &function::FLUSH,
    &function::HELP,
    &function::KILL,
    &function::LIST,
    &function::LOAD,
    &function::RESTORE,
    &function::STATS,
    &script::SCRIPT,
    &script::EXISTS,
    &script::FLUSH,
    &script::HELP,
    &script::KILL,
    &script::LOAD,
];
