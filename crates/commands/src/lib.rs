//! The Redis commands and their table. Synchronous, without I/O.
//!
//! Callers take three steps. [`resolve`] turns the arguments of a request into a [`Spec`] (the row), or into the error that
//! Redis would answer. [`Spec::run`] says what the row needs: the session, the slots of its keys, or every slot of the cluster.
//! The function inside is called with that, the arguments and a reply to append to; when it fails, the caller drops what was
//! appended and writes the error instead.
//!
//! The layers, each of which imports only from those after it: `dispatch`, `families`, `api`, `util`.
//!
//! Nothing in here opens a socket, reads a clock or draws a random number: they come in as arguments.
//!
//! # Where to find things
//!
//! | subject | files |
//! |---|---|
//! | a command | a file in the folder of its family, such as `families/string/get.rs`; `docs/CONTRIBUTING.md` adds one |
//! | scripts and functions | `families/scripting/eval.rs`, `api/script_cache.rs`, `api/functions.rs` |
//! | the rules of users and their permissions | `api/acl.rs` |
//! | values that are on disk or in other slots | `api/context/spill.rs`, `api/context/remote.rs` |
//! | RDB files and the payloads of DUMP | `util/rdb/` |

// The transcripts in the files' docs read as redis-cli shows them: `>` is before each command.
#![allow(clippy::doc_lazy_continuation)]

mod api;
mod dispatch;
mod families;
mod util;

pub use annulet_catalogue::{Flags, KeyPositions, Keys};
pub use annulet_resp::{OwnedArgs, split_line};
pub use annulet_scripting::{LogLevel, Sha1};

pub use api::acl::script_user::{command_name, resolve_checked, with_permissions};
pub use api::acl::{
    AclLineError, AclLog, DEFAULT_USER, Denial, DenialContext, DenialReason, User, Users,
};
pub use api::blocking::WakeCondition;
pub use api::context::{CallMode, OwnerAnswer, OwnerRequest};
pub use api::context::{CommandLimits, PromotionBudget, load_too_large};
pub use api::context::{
    Context, NestedProgress, OwnedValue, PubSubMessage, SlotContext, Supervisor, Trial,
};
pub use api::database::{DatabaseAccess, DatabaseModes, check_nested_flushall};
pub use api::dispatcher::Dispatcher;
pub use api::events::{EventClass, EventClasses, EventCollector, KeyEvent};
pub use api::expiry::Expiry;
pub use api::functions::{FunctionLibraries, ReplacePolicy};
pub use api::group::Group;
pub use api::node_command::NodeCommand;
pub use api::partial_result::{PartialResult, ResultCheckpoint};
pub use api::replay::DeadlineArgument;
pub use api::script_cache::{CachedScript, ScriptCache};
pub use api::server::{
    AclFileAction, ClientPause, ClientSnapshot, ClusterMember, ClusterTopology, LatencyEvent,
    LatencyHistogram, Mode, REDIS_VERSION, SaveAction, Server, SlowLogEntry, UnblockMode,
};
pub use api::session::{Session, SessionContext};
pub use api::spec::{
    Arity, BlockingSpec, ChannelKind, KeysRun, MergePolicy, Outcome, PubSub, Run, SessionRun,
    SlotRun, SlotSelection, SlotsCheck, Spec, Transaction,
};
pub use api::tracking::{TrackingMode, TrackingOptions};
pub use api::transaction::{TransactionPart, abort_reason, exec_abort};
pub use dispatch::CommandTable;
pub use dispatch::call::{check_in_transaction, run, run_interactively};
pub use dispatch::table::{TABLE, find, is_module_command, number, resolve, unsupported_reason};
pub use families::connection::hello::HelloOptions;
pub use families::key::scan::{ScanArgs, ScanCursor, ScanPage};
pub use families::scripting::fcall::is_fcall;
pub use families::scripting::function::change::{FunctionChange, load_libraries, load_library};
pub use families::scripting::function::{RunningFunction, write_function_stats};
pub use families::scripting::{
    KillOutcome, ScriptSource, compile_script, is_kill_forced, is_script_flush, lua_bytes,
    no_script,
};
pub use families::server::info::is_info_section_wanted;
pub use families::transactions::{
    CHECK_MEMORY, COMMIT_STEP, EXEC_PARTS, READ_PARTS, UNWATCH_KEYS, WATCH_KEYS, is_interactive,
    needs_memory, scripts_named_by, visit_keys, visit_requests,
};
pub use util::glob::{Glob, MatchState};
pub use util::rdb::{
    CommandArgs, RdbDialect, RdbEncodeError, RdbEncoder, RdbError, RdbKey, RdbReader, RdbRecord,
    RestorePlan, SUSPENDED_DEADLINES, has_idempotent_ids, read_libraries,
};
