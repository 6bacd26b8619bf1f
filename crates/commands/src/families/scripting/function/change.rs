//! The subcommands of FUNCTION that change libraries, in two steps: parsing runs Lua and may be slow, applying does not.

use std::sync::Arc;

use annulet_ring::printable;
use annulet_scripting::FunctionLibrary;

use crate::api::functions::{FunctionLibraries, ReplacePolicy};
use crate::api::prelude::*;
use crate::families::scripting::eval::{CompilerHost, with_engine};
use crate::families::scripting::script::is_flush;
use crate::util::rdb::read_libraries;

/// CPU time for the code of one library, in microseconds.
const LOAD_MICROS_MAX: u64 = 500_000;
/// CPU time after which no further library of a payload is begun, in microseconds.
const RESTORE_MICROS_MAX: u64 = 5_000_000;

/// A checked request to change the libraries.
#[derive(Debug)]
pub enum FunctionChange {
    /// FUNCTION LOAD, with one library.
    Load(FunctionLibraries, ReplacePolicy),
    /// FUNCTION RESTORE with APPEND or REPLACE.
    Restore(FunctionLibraries, ReplacePolicy),
    /// FUNCTION FLUSH, or FUNCTION RESTORE with FLUSH.
    ReplaceAll(FunctionLibraries),
    /// FUNCTION DELETE.
    Delete(String),
}

impl FunctionChange {
    /// Returns whether a command changes libraries.
    pub fn is_made_by(spec: &Spec) -> bool {
        spec.group == Group::Scripting && spec.flags.contains(Flags::WRITE)
    }

    /// Checks a request for `spec`, and runs the code of its libraries. `cpu_micros` reads the CPU time of this thread.
    ///
    /// # Errors
    /// When an argument or a library is not valid.
    pub fn parse(spec: &Spec, args: Args<'_>, cpu_micros: fn() -> u64) -> Result<Self, Error> {
        let error = |text: &str| Err(Error::Other(format!("ERR {text}")));
        match (spec.node_command(), args.len()) {
            (Some(NodeCommand::FunctionLoad), count) => {
                let mut options = args.iter().take(count - 1).skip(2);
                if let Some(word) = options.find(|it| !it.eq_ignore_ascii_case(b"replace")) {
                    return error(&format!("Unknown option given: {}", printable(word)));
                }
                let mut loaded = FunctionLibraries::default();
                loaded.insert(load_library(args.at(count - 1), cpu_micros)?)?;
                Ok(Self::Load(
                    loaded,
                    if count > 3 { ReplacePolicy::Always } else { ReplacePolicy::Never },
                ))
            }
            (Some(NodeCommand::FunctionRestore), ..=4) => {
                let loaded = || load_libraries(args.at(2), cpu_micros);
                match &*args.get(3).unwrap_or(b"append").to_ascii_lowercase() {
                    b"append" => Ok(Self::Restore(loaded()?, ReplacePolicy::Never)),
                    b"replace" => Ok(Self::Restore(loaded()?, ReplacePolicy::Always)),
                    b"flush" => Ok(Self::ReplaceAll(loaded()?)),
                    _ => error(
                        "Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
                    ),
                }
            }
            (Some(NodeCommand::FunctionDelete), _) => {
                Ok(Self::Delete(String::from_utf8_lossy(args.at(2)).into_owned()))
            }
            (Some(NodeCommand::FunctionFlush), _) if is_flush(args) => {
                Ok(Self::ReplaceAll(FunctionLibraries::default()))
            }
            (Some(NodeCommand::FunctionFlush), 3) => {
                error("FUNCTION FLUSH only supports SYNC|ASYNC option")
            }
            _ => error(&format!(
                "unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                printable(args.at(1))
            )),
        }
    }

    /// Returns the libraries after the change. With `is_idempotent`, a change that has been made already succeeds again.
    ///
    /// # Errors
    /// When a name is taken or not found, or the libraries do not fit.
    pub fn apply(
        &self,
        before: &FunctionLibraries,
        is_idempotent: bool,
    ) -> Result<FunctionLibraries, Error> {
        let mut after = match self {
            Self::Load(new, policy) | Self::Restore(new, policy) => before.merged(
                new,
                if is_idempotent { ReplacePolicy::IfIdentical.max(*policy) } else { *policy },
            )?,
            Self::ReplaceAll(new) => new.clone(),
            Self::Delete(name) => {
                let mut after = before.clone();
                if !after.remove(name) && !is_idempotent {
                    return Err(Error::other("ERR Library not found"));
                }
                after
            }
        };
        after.version = before.version;
        Ok(after)
    }

    /// Writes the reply to a change that was made.
    pub fn reply(&self, reply: &mut Reply<'_>) {
        match self {
            Self::Load(loaded, _) => loaded.iter().for_each(|it| reply.bulk(it.name().as_bytes())),
            Self::Restore(..) | Self::ReplaceAll(_) | Self::Delete(_) => reply.ok(),
        }
    }
}

/// Runs the code of a library, and returns the library. `cpu_micros` reads the CPU time of this thread.
///
/// # Errors
/// When the code is too long, too slow or not valid.
pub fn load_library(code: &[u8], cpu_micros: fn() -> u64) -> Result<Arc<FunctionLibrary>, Error> {
    FunctionLibraries::check_size(code.len())?;
    let deadline = cpu_micros() + LOAD_MICROS_MAX;
    let mut host = CompilerHost(|| (cpu_micros() > deadline).then_some("FUNCTION LOAD timeout"));
    with_engine(|engine| engine.load(code, &mut host)).map(Arc::new)
}

/// Returns the libraries in a payload of FUNCTION DUMP. `cpu_micros` reads the CPU time of this thread.
///
/// # Errors
/// When the payload is damaged, or its libraries cannot be loaded.
pub fn load_libraries(payload: &[u8], cpu_micros: fn() -> u64) -> Result<FunctionLibraries, Error> {
    let mut loaded = FunctionLibraries::default();
    let deadline = cpu_micros() + RESTORE_MICROS_MAX;
    for code in read_libraries(payload)? {
        if cpu_micros() > deadline {
            return Err(Error::other(
                "ERR FUNCTION RESTORE timeout; load the libraries one by one",
            ));
        }
        loaded.insert(load_library(&code, cpu_micros)?)?;
    }
    Ok(loaded)
}
