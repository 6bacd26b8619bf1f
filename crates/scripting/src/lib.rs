//! Runs Lua scripts as Redis 7.2 does. Pure core: commands, log and clock are behind [`Host`], which the caller gives.
//!
//! A [`Script`] is a text with its SHA1, shared by all threads. An [`Engine`] belongs to one thread, compiles each script
//! once, and runs it with [`Engine::run`].
//!
//! Invariants
//! - a script reaches nothing but its arguments and its [`Host`]: no file, no clock but CPU time, no bytecode
//! - nothing that a script does is seen by the next one on the same engine
//! - a script that the host stops ends, whatever it catches
//! - nothing that waits for Lua's collector (a closure, an error) owns a handle of a Lua value: mlua has 8,000 handles in all

mod arguments;
mod barriers;
mod cache;
mod collector;
mod compiler;
mod element;
mod engine;
mod error_reply;
mod function_library;
mod host;
mod interrupt;
mod library;
mod memory;
mod raise;
mod random;
mod readonly;
mod redis;
mod sandbox;
mod script;
mod string_builder;
mod to_lua;
mod to_reply;

pub use engine::{Engine, EngineOptions};
pub use function_library::{FunctionLibrary, LibraryFunction};
pub use host::{Host, LogLevel};
pub use interrupt::while_suspended;
pub use script::{Script, ScriptFlags, Sha1};
