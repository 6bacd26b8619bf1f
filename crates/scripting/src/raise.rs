//! Errors that Rust functions raise in a script, in the form in which the script catches them.

use std::fmt;

use mlua::{Error, Lua, Value};

use crate::engine::EngineState;
use crate::to_lua::error_table;
use crate::{interrupt, memory, sandbox};

/// The name in Lua's registry of the value that [`RaisedError::Value`] stands for.
const RAISED_VALUE: &str = "raised";

/// An error on its way through Lua.
#[derive(Clone, Debug)]
enum RaisedError {
    /// A message that the script catches as a string.
    Text(Vec<u8>),
    /// Caught as a table whose `err` is the line of the error reply, its code first.
    Reply(Vec<u8>),
    /// A value that a function of the script raised, to be raised again. One place in the registry is enough for it: no code of
    /// the script runs until it is caught.
    Value,
}

impl fmt::Display for RaisedError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Reply(text) => f.write_str(&String::from_utf8_lossy(text)),
            Self::Value => f.write_str("unknown error"),
        }
    }
}

impl std::error::Error for RaisedError {}

/// Makes the error of a library function: `message` after the location of the call, as in `user_script:1: message`.
pub(crate) fn text(lua: &Lua, message: impl AsRef<[u8]>) -> Error {
    let mut text = location(lua).into_bytes();
    text.extend_from_slice(message.as_ref());
    Error::external(RaisedError::Text(text))
}

/// Makes an error whose text names no location.
pub(crate) fn plain(message: &str) -> Error {
    Error::external(RaisedError::Text(message.into()))
}

/// Makes the error of a command; `line` is that of the error reply, without `-`.
pub(crate) fn reply(line: impl Into<Vec<u8>>) -> Error {
    Error::external(RaisedError::Reply(line.into()))
}

/// Raises again what a function of the script has raised.
pub(crate) fn value(lua: &Lua, value: Value) -> Error {
    match value {
        Value::Error(error) => *error,
        value => match lua.set_named_registry_value(RAISED_VALUE, value) {
            Ok(()) => Error::external(RaisedError::Value),
            Err(error) => error,
        },
    }
}

/// Removes and returns what was last given to [`value`].
pub(crate) fn take_value(lua: &Lua) -> mlua::Result<Value> {
    let value = lua.named_registry_value(RAISED_VALUE)?;
    lua.unset_named_registry_value(RAISED_VALUE)?;
    Ok(value)
}

/// Returns the length of the texts that `error` holds, in bytes.
fn memory_bytes(error: &Error) -> usize {
    match (error, error.downcast_ref()) {
        (Error::CallbackError { traceback, cause }, _) => traceback.len() + memory_bytes(cause),
        (_, Some(RaisedError::Text(text) | RaisedError::Reply(text))) => text.len(),
        _ => 0,
    }
}

/// Returns whether mlua has run out of handles or of Lua's stack, which it needs more of than Redis does.
fn is_stack_exhausted(error: &Error) -> bool {
    match error {
        Error::CallbackError { cause, .. } | Error::BadArgument { cause, .. } => {
            is_stack_exhausted(cause)
        }
        error => matches!(error, Error::StackError),
    }
}

/// Returns whether the text of an error says that Lua's 200 levels of C calls are used up. Our `gsub` and `coroutine.wrap` use more of
/// them than the originals.
pub(crate) fn is_c_stack_overflow(text: &[u8]) -> bool {
    text.ends_with(b"C stack overflow")
}

/// Returns what a script catches for `error`.
pub(crate) fn caught(lua: &Lua, state: &EngineState, error: &Error) -> mlua::Result<Value> {
    state.memory.count_error(lua, memory_bytes(error))?;
    match error.downcast_ref::<RaisedError>() {
        Some(RaisedError::Text(text)) => lua.create_string(text).map(Value::String),
        Some(RaisedError::Reply(line)) => error_table(lua, line),
        Some(RaisedError::Value) => take_value(lua),
        None => {
            if is_stack_exhausted(error) {
                interrupt::note_limit();
            }
            lua.create_string(message(error)).map(Value::String)
        }
    }
}

/// Returns the text of an error that Lua or its binding raised, without the trace that the binding appends.
pub(crate) fn message(error: &Error) -> String {
    match error {
        Error::CallbackError { cause, .. } => message(cause),
        Error::MemoryError(_) => memory::EXHAUSTED.to_owned(),
        Error::RuntimeError(text) | Error::SyntaxError { message: text, .. } => {
            text.split("\nstack traceback:").next().unwrap_or_default().to_owned()
        }
        error => error.to_string().lines().next().unwrap_or_default().to_owned(),
    }
}

/// Returns `user_script:1: ` for the caller of the running function, past functions of the sandbox; empty if the caller is not Lua.
fn location(lua: &Lua) -> String {
    let location = |frame: &mlua::debug::Debug<'_>| {
        let source = frame.source();
        if source.source.as_deref() == Some(sandbox::SOURCE_NAME) {
            return None;
        }
        let name = source.short_src.unwrap_or_default();
        Some(frame.current_line().map(|line| format!("{name}:{line}: ")).unwrap_or_default())
    };
    (1..).map_while(|level| lua.inspect_stack(level, location)).flatten().next().unwrap_or_default()
}
