//! What a command means: one file, one command, one row of the table. Pure core, synchronous.
//!
//! Callers take three steps. [`resolve`] turns the arguments of a request into a [`Spec`] (the row), or into the error that
//! Redis would answer. [`Spec::run`] says what the row needs: the session, the slots of its keys, or every slot of the cluster.
//! The function inside is called with that, the arguments and a reply to append to; when it fails, the caller drops what was
//! appended and writes the error instead.
//!
//! Nothing in here opens a socket, reads a clock or draws a random number: they come in as arguments.

// The transcripts in the files' docs read as redis-cli shows them: `>` stands before each command.
#![allow(clippy::doc_lazy_continuation)]

mod bitmap;
mod cluster;
mod connection;
mod geo;
mod hash;
mod hyperloglog;
mod key;
mod list;
mod pubsub;
mod scripting;
mod set;
mod sorted_set;
mod stream;
mod string;
mod transactions;

mod awaited;
mod call;
mod container;
mod context;
mod database;
mod double;
mod events;
mod expiry;
mod extended;
mod gather;
mod glob;
mod group;
mod key_search;
mod member_scan;
mod pop_args;
mod prelude;
mod random;
mod rdb;
mod server;
mod session;
mod spec;
mod table;

pub use annulet_catalogue::{Flags, Keys, Merge, Positions};
pub use annulet_scripting::Sha1;
pub use api::blocking::Awaited;
pub use dispatch::call::{call, check_in_transaction};
pub use api::context::{Allowance, Cloned, Context, InnerCalls, Message, ReceiverCounter, SlotContext};
pub use api::database::{check_flush_within_reach, only_alone};
pub use api::events::{EventClass, EventClasses, Events, KeyEvent};
pub use api::expiry::Expiry;
pub use api::partial_result::{Gather, Mark};
pub use util::glob::{Glob, Matching};
pub use api::group::Group;
pub use families::key::scan::{Scan, ScanCursor, Scanned};
pub use families::key::transfer::{COPY_TO, MOVE_FROM, MOVE_TO, Transfer, VALUE};
pub use families::scripting::{
    CachedScript, Killed, RunningScripts, ScriptCache, ScriptSource, is_script_flush, lua_bytes,
    no_script,
};
pub use families::server::info::is_info_section_wanted;
pub use families::server::{
    ClientSnapshot, ClusterMember, ClusterTopology, LatencyEvent, LatencyHistogram, Mode, Server,
    SlowCommand, Unblocked,
};
pub use api::session::{Session, SessionContext};
pub use api::spec::{
    Arity, Blocking, ChannelKind, KeysRun, Outcome, PubSub, Run, SessionRun, SlotRun, SlotsCheck,
    Spec, Transaction,
};
pub use families::string::lcs::{Comparison, Lcs};
pub use dispatch::table::{TABLE, find, number, resolve, unsupported_reason};
pub use families::transactions::{
    EXEC_PARTS, Part, UNWATCH_KEYS, WATCH_KEYS, exec_abort, find_internal, scripts_named_by,
};

/// The Redis version whose behaviour this crate reproduces, as `INFO` and `HELLO` report it.
pub const REDIS_VERSION: &str = "7.2.4";
