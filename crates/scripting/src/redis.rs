//! The functions of the `redis` table.

use std::rc::Rc;

use annulet_resp::{Args, Reply, Version, with_double_text};
use mlua::{Lua, MultiValue, Table, Value};

use crate::arguments::{Arguments, until_nul};
use crate::engine::EngineState;
use crate::host::with_host;
use crate::to_lua::{self, CommandReply, error_table};
use crate::{LogLevel, Sha1, interrupt, memory, raise};

/// The Redis version that scripts see and `INFO` reports.
const REDIS_VERSION: (&str, u32) = ("7.4.0", 0x0007_0400);
/// `redis.REPL_ALL`: replicas and the append-only file.
const REPLICATE_ALL: u32 = 3;
/// Most arguments that a command gets on Lua's stack. With more, the stack might have no room for the reply after the command has run.
/// Longer commands come through [`list_functions`].
const ARGUMENTS_MAX: usize = 7990;
/// A message of `redis.log` is cut off at this many bytes.
const LOG_BYTES_MAX: usize = 1024;

/// Makes the `redis` table.
pub(crate) fn library(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    let add = |name: &str, run: fn(&Lua, &EngineState, MultiValue) -> mlua::Result<Value>| {
        let state = Rc::clone(state);
        redis.raw_set(name, lua.create_function(move |lua, args| run(lua, &state, args))?)
    };
    add("call", |lua, state, args| call(lua, state, from_stack(lua, args)?, true))?;
    add("pcall", |lua, state, args| call(lua, state, from_stack(lua, args)?, false))?;
    add("error_reply", error_reply)?;
    add("status_reply", status_reply)?;
    add("sha1hex", sha1hex)?;
    let add_procedure =
        |name: &str, run: fn(&Lua, &EngineState, MultiValue) -> mlua::Result<()>| {
            let state = Rc::clone(state);
            redis.raw_set(name, lua.create_function(move |lua, args| run(lua, &state, args))?)
        };
    add_procedure("log", log)?;
    add_procedure("setresp", set_version)?;
    add_procedure("set_repl", set_replication)?;
    add("acl_check_cmd", |lua, state, args| may_run(lua, state, from_stack(lua, args)?))?;
    // Effects are always replicated, and there is no debugger.
    add("replicate_commands", |_, _, _| Ok(Value::Boolean(true)))?;
    add("breakpoint", |_, _, _| Ok(Value::Boolean(false)))?;
    add_procedure("debug", |_, _, _| Ok(()))?;
    redis.raw_set("REDIS_VERSION", REDIS_VERSION.0)?;
    redis.raw_set("REDIS_VERSION_NUM", REDIS_VERSION.1)?;
    let numbers = [
        ("LOG_DEBUG", 0),
        ("LOG_VERBOSE", 1),
        ("LOG_NOTICE", 2),
        ("LOG_WARNING", 3),
        ("REPL_NONE", 0),
        ("REPL_AOF", 1),
        ("REPL_SLAVE", 2),
        ("REPL_REPLICA", 2),
        ("REPL_ALL", REPLICATE_ALL),
    ];
    numbers.iter().try_for_each(|(name, number)| redis.raw_set(*name, *number))?;
    Ok(redis)
}

/// Makes a table of `call`, `pcall` and `acl_check_cmd` in versions that take a list of any length, and that length.
pub(crate) fn list_functions(lua: &Lua, state: &Rc<EngineState>) -> mlua::Result<Table> {
    let functions = lua.create_table()?;
    for (name, raises) in [("call", Some(true)), ("pcall", Some(false)), ("acl_check_cmd", None)] {
        let state = Rc::clone(state);
        let function = lua.create_function(move |lua, (list, length): (Table, usize)| {
            let args = (0..length).map(|index| list.raw_get(index + 1));
            match raises {
                Some(raises) => call(lua, &state, args, raises),
                None => may_run(lua, &state, args),
            }
        })?;
        functions.raw_set(name, function)?;
    }
    Ok(functions)
}

/// The name and the arguments of a command, as a script has passed them.
trait CommandWords: ExactSizeIterator<Item = mlua::Result<Value>> {}

impl<T: ExactSizeIterator<Item = mlua::Result<Value>>> CommandWords for T {}

/// Returns the words of a command that has come on Lua's stack. Stops the script if they are too many for that.
fn from_stack(lua: &Lua, args: MultiValue) -> mlua::Result<impl CommandWords> {
    if args.len() > ARGUMENTS_MAX {
        let reason = "The command has too many arguments; pass them with unpack";
        return Err(interrupt::stop_at_limit(lua, reason));
    }
    Ok(args.into_iter().map(Ok))
}

/// `redis.call` raises the error of a command, `redis.pcall` returns it.
fn call(
    lua: &Lua,
    state: &EngineState,
    args: impl CommandWords,
    raises: bool,
) -> mlua::Result<Value> {
    interrupt::fail_if_stopped()?;
    let answer = match read_request(lua, state, args)? {
        Err(problem) => CommandReply::Error(format!("ERR {problem}").into_bytes()),
        Ok(()) => {
            let request = state.request.borrow();
            let mut out = state.reply.borrow_mut();
            out.clear();
            let mut reply = Reply::new(&mut out, state.version.get());
            reply.limit(state.memory.bytes_max());
            with_host(|host| host.call(request.as_args(), &mut reply));
            let has_overflowed = reply.has_overflowed() || reply.is_too_long();
            if out.starts_with(b"-") {
                interrupt::poll(lua)?;
                if has_overflowed {
                    return Err(interrupt::stop_at_limit(lua, memory::EXHAUSTED));
                }
            }
            if let Some(number) = to_lua::parse_integer_reply(&out) {
                return Ok(number);
            }
            state.memory.ensure_capacity(lua, out.len())?;
            state.memory.allocating(lua, out.len(), || to_lua::parse_reply(lua, &out))?
        }
    };
    match answer {
        CommandReply::Value(value) => Ok(value),
        CommandReply::Error(line) if raises => Err(raise::reply(line)),
        CommandReply::Error(line) => error_table(lua, &line),
    }
}

/// Why the arguments that a script has passed are not a command. The messages are worded as in Redis.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error("Please specify at least one argument for this redis lib call")]
    NoArguments,
    #[error("Lua redis lib command arguments must be strings or integers")]
    WrongType,
}

/// Puts the arguments of a command into the state's request. Returns the inner error if they are invalid.
///
/// # Errors
/// When they exceed a limit, or the script must stop.
fn read_request(
    lua: &Lua,
    state: &EngineState,
    args: impl CommandWords,
) -> mlua::Result<Result<(), RequestError>> {
    if args.len() == 0 {
        return Ok(Err(RequestError::NoArguments));
    }
    let mut request = state.request.borrow_mut();
    request.clear();
    let mut bytes = 0;
    for arg in args {
        let mut push = |arg: &[u8]| {
            bytes += arg.len();
            if bytes > state.memory.bytes_max() {
                return Err(interrupt::stop_at_limit(lua, "The command is too long"));
            }
            request.push(arg);
            interrupt::charge(lua, arg.len())
        };
        match &arg? {
            Value::String(text) => push(&text.as_bytes())?,
            Value::Integer(number) => with_double_text(*number as f64, |it| push(it.as_bytes()))?,
            Value::Number(number) if number.is_nan() && number.is_sign_negative() => push(b"-nan")?,
            // The addition turns -0 into 0, which is what Valkey passes to a command.
            Value::Number(number) => with_double_text(*number + 0.0, |it| push(it.as_bytes()))?,
            _ => return Ok(Err(RequestError::WrongType)),
        }
    }
    Ok(Ok(()))
}

fn error_reply(lua: &Lua, _: &EngineState, args: MultiValue) -> mlua::Result<Value> {
    let (1, Some(Value::String(text))) = (args.len(), args.front()) else {
        return error_table(lua, b"ERR wrong number or type of arguments");
    };
    let text = text.as_bytes();
    let text = until_nul(text.strip_prefix(b"-").unwrap_or(&text));
    let (code, mut message) = match memchr::memchr(b' ', text) {
        Some(space) => text.split_at(space + 1),
        // A single word is a text without a code.
        None => (&b"ERR "[..], text),
    };
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = message {
        message = rest;
    }
    error_table(lua, &[code, message].concat())
}

fn status_reply(lua: &Lua, _: &EngineState, args: MultiValue) -> mlua::Result<Value> {
    let (1, Some(text @ Value::String(_))) = (args.len(), args.front()) else {
        return error_table(lua, b"ERR wrong number or type of arguments");
    };
    to_lua::tagged(lua, "ok", text.clone())
}

fn sha1hex(lua: &Lua, _: &EngineState, args: MultiValue) -> mlua::Result<Value> {
    if args.len() != 1 {
        return Err(raise::reply("ERR wrong number of arguments"));
    }
    // Anything but a string counts as an empty string.
    let sha1 = match Arguments::new(lua, args).string(0) {
        Ok(text) => Sha1::of(&text.as_bytes()),
        Err(_) => Sha1::of(b""),
    };
    lua.create_string(sha1.to_string()).map(Value::String)
}

fn log(lua: &Lua, _: &EngineState, args: MultiValue) -> mlua::Result<()> {
    if args.len() < 2 {
        return Err(raise::reply("ERR redis.log() requires two arguments or more."));
    }
    let args = Arguments::new(lua, args);
    let Ok(level) = args.long(0) else {
        return Err(raise::reply("ERR First argument must be a number (log level)."));
    };
    let level = match level {
        0 => LogLevel::Debug,
        1 => LogLevel::Verbose,
        2 => LogLevel::Notice,
        3 => LogLevel::Warning,
        _ => return Err(raise::reply("ERR Invalid debug level.")),
    };
    let mut message = Vec::new();
    for word in (1..args.len()).filter_map(|index| args.string(index).ok()) {
        let room = LOG_BYTES_MAX - message.len();
        let space = (!message.is_empty()).then_some(&b' ');
        message.extend(space.into_iter().chain(word.as_bytes().iter()).take(room));
    }
    with_host(|host| host.log(level, &message));
    Ok(())
}

fn set_version(lua: &Lua, state: &EngineState, args: MultiValue) -> mlua::Result<()> {
    if args.len() != 1 {
        return Err(raise::reply("ERR redis.setresp() requires one argument."));
    }
    let number = Arguments::new(lua, args).number(0).unwrap_or_default();
    let Some(version) = Version::from_number(number as i64) else {
        return Err(raise::reply("ERR RESP version must be 2 or 3."));
    };
    state.version.set(version);
    Ok(())
}

/// `redis.set_repl`: checks its argument and changes nothing: what a script writes always reaches the replicas.
fn set_replication(lua: &Lua, _: &EngineState, args: MultiValue) -> mlua::Result<()> {
    if args.len() != 1 {
        return Err(raise::reply("ERR redis.set_repl() requires one argument."));
    }
    let flags = Arguments::new(lua, args).long(0).unwrap_or_default();
    if !(0..=i64::from(REPLICATE_ALL)).contains(&flags) {
        let text =
            "ERR Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.";
        return Err(raise::reply(text));
    }
    Ok(())
}

fn may_run(lua: &Lua, state: &EngineState, args: impl CommandWords) -> mlua::Result<Value> {
    read_request(lua, state, args)?.map_err(|problem| raise::reply(format!("ERR {problem}")))?;
    let request = state.request.borrow();
    let args: Args<'_> = request.as_args();
    match with_host(|host| host.may_run(args)) {
        Some(may) => Ok(Value::Boolean(may)),
        None => Err(raise::reply("ERR Invalid command passed to redis.acl_check_cmd()")),
    }
}
