//! A Lua state of one thread, the scripts it has compiled, and what runs them.

mod load;

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};
use bytes::BytesMut;
use mlua::{Function, IntoLua, IntoLuaMulti, Lua, LuaOptions, StdLib, Table, Value};

use crate::arguments::until_nul;
use crate::barriers::{self, ChunkKind};
use crate::cache::CompiledScriptCache;
use crate::error_reply::write_error;
use crate::host::{HOST, Host, with_host};
use crate::library::JsonSettings;
use crate::memory::MemoryBudget;
use crate::random::Rand48;
use crate::to_reply::{ReplyFieldNames, ReplyWriter};
use crate::{Script, compiler, interrupt, memory, raise, sandbox, script};

/// Limits and settings of an engine.
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// Memory that a script may take besides its arguments, in bytes. A script that needs more ends with an error.
    pub memory_bytes_max: usize,
    /// Length of one reply, in bytes.
    pub reply_bytes_max: usize,
    /// Memory of the compiled scripts that are kept, in bytes.
    pub cache_bytes_max: usize,
    /// Memory of the loaded libraries that are kept, in bytes.
    pub libraries_bytes_max: usize,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            memory_bytes_max: 128 << 20,
            reply_bytes_max: 256 << 20,
            cache_bytes_max: 3 << 20,
            libraries_bytes_max: 8 << 20,
        }
    }
}

/// Runs scripts, one at a time. Stays on the thread that made it.
pub struct Engine {
    lua: Lua,
    state: Rc<EngineState>,
    /// Compiled scripts by the indices of `cache`, and libraries by the negated indices of `libraries`. A handle for each would take a
    /// place on Lua's stack.
    scripts: Table,
    run: Function,
    cache: CompiledScriptCache,
    libraries: CompiledScriptCache,
    field_names: ReplyFieldNames,
    options: EngineOptions,
    /// Memory after the last full collection, in bytes.
    collected_bytes: usize,
}

/// The state that the functions of an engine share while a script runs.
pub(crate) struct EngineState {
    /// The command of `redis.call`; kept for its memory.
    pub(crate) request: RefCell<OwnedArgs>,
    /// The reply to the command of `redis.call`; kept for its memory.
    pub(crate) reply: RefCell<BytesMut>,
    /// The protocol version that the script has chosen with `redis.setresp`.
    pub(crate) version: Cell<Version>,
    pub(crate) random: Rand48,
    /// The settings of `cjson`.
    pub(crate) json: Rc<Cell<JsonSettings>>,
    pub(crate) memory: MemoryBudget,
    /// Whether the running code is that of a library.
    pub(crate) is_in_library: Cell<bool>,
    /// Whether the host has been told that a library is being loaded.
    is_loading: Cell<bool>,
    /// The memory of the state of a library that this run has loaded, in bytes.
    pub(crate) loaded_bytes: Cell<Option<usize>>,
    /// The error that ended the script.
    failure: RefCell<Option<ScriptError>>,
}

/// An error that a script did not catch.
pub(crate) struct ScriptError {
    /// The error reply, its code first.
    line: Vec<u8>,
    /// Where the error was raised: `@user_script:1`.
    location: Option<String>,
}

impl ScriptError {
    /// Makes the error for the line of the script that runs now.
    pub(crate) fn here(lua: &Lua, line: Vec<u8>) -> Self {
        Self { line, location: location(lua) }
    }
}

impl Engine {
    /// Makes an engine without scripts, which takes some 0.2 ms and 50 KB.
    ///
    /// # Errors
    /// When there is not enough memory within the limit.
    pub fn new(options: EngineOptions) -> Result<Self, Error> {
        Self::build(options).map_err(|error| script::error(raise::message(&error)))
    }

    fn build(options: EngineOptions) -> mlua::Result<Self> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let state = Rc::new(EngineState::new(&lua)?);
        lua.set_app_data(Rc::clone(&state));
        let (scripts, run) = sandbox::build(&lua, &state)?;
        let field_names = ReplyFieldNames::new(&lua)?;
        state.memory.collect(&lua)?;
        let collected_bytes = lua.used_memory();
        let cache = CompiledScriptCache::new(options.cache_bytes_max);
        let libraries = CompiledScriptCache::new(options.libraries_bytes_max);
        Ok(Self {
            lua,
            state,
            scripts,
            run,
            cache,
            libraries,
            field_names,
            options,
            collected_bytes,
        })
    }

    /// Calls `act` while the limits for the memory and for the reply of a script are at most `bytes_max` each.
    pub fn within(&mut self, bytes_max: usize, act: impl FnOnce(&mut Self)) {
        let options = self.options;
        self.options.memory_bytes_max = options.memory_bytes_max.min(bytes_max);
        self.options.reply_bytes_max = options.reply_bytes_max.min(bytes_max);
        act(self);
        self.options = options;
    }

    /// Compiles a script unless that was done before. `host` can stop that, and gets no commands.
    ///
    /// # Errors
    /// When it is not Lua, with the line that is wrong, or the host has stopped the compiler.
    pub fn compile(&mut self, script: &Script, host: &mut dyn Host) -> Result<(), Error> {
        HOST.set(host, || self.check(script))
    }

    /// Like [`compile`](Self::compile), but cannot be stopped. Some texts take minutes.
    ///
    /// # Errors
    /// When it is not Lua, with the line that is wrong.
    pub fn check(&mut self, script: &Script) -> Result<(), Error> {
        let outcome = self.prepare(script).map(drop).map_err(|error| {
            Error::Other(String::from_utf8_lossy(&self.take_error(&error).line).into_owned())
        });
        self.clean_up();
        outcome
    }

    /// Forgets all compiled scripts, for `SCRIPT FLUSH`.
    pub fn forget_scripts(&mut self) {
        self.cache.clear();
        self.libraries.clear();
        // It needs no memory to remove what is in a table.
        let _ = self.scripts.clear();
        self.collect();
    }

    /// Returns how many compiled scripts the engine holds.
    pub fn scripts_len(&self) -> usize {
        self.cache.len()
    }

    /// Returns the memory of all that Lua holds, in bytes.
    pub fn used_bytes(&self) -> usize {
        self.lua.used_memory()
    }

    /// Runs a script to its end and writes one reply, which is an error if the script failed.
    ///
    /// `args` are those of `EVAL`, `EVALSHA` or `FCALL`. `keys_len` of them, from the fourth on, are `KEYS`; the others behind
    /// are `ARGV`.
    pub fn run(
        &mut self,
        script: &Script,
        args: Args<'_>,
        keys_len: usize,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) {
        let start = reply.position();
        let outcome = HOST.set(&mut *host, || {
            let index = self.prepare(script)?;
            let value = self.call(script, index, args, keys_len);
            if let Some(bytes) = self.state.loaded_bytes.take() {
                self.libraries.set_state_bytes(script.sha1(), bytes);
            }
            let value = value?;
            // Only limits and stops make it fail.
            self.write(&value, reply).inspect_err(|_| interrupt::note_limit())
        });
        if let Err(error) = outcome {
            reply.truncate(start);
            HOST.set(&mut *host, || self.state.end_load(false));
            // A tail call to a Lua function of the sandbox removes the script from the stack. With one line, the location is still known.
            if let Some(raised) = &mut *self.state.failure.borrow_mut()
                && raised.location.is_none()
                && memchr::memchr2(b'\r', b'\n', script.body().trim_ascii_end()).is_none()
            {
                raised.location = Some(format!("{}:1", sandbox::CHUNK_NAME));
            }
            let mut error = self.take_error(&error);
            if interrupt::has_exceeded_limit() {
                // A host that refuses slow steps has lowered the memory limit; the script may succeed under another.
                match host.refuses_slow_steps().then(|| host.before_slow_step()).flatten() {
                    Some(reason) => error.line = format!("ERR {reason}").into_bytes(),
                    None => host.limit_exceeded(),
                }
            }
            host.error_returned(&error.line);
            write_failure(error, script, reply);
        } else if interrupt::has_exceeded_limit() {
            host.limit_caught();
        }
        self.clean_up();
    }

    /// Resets the state for a script, and compiles it if it is not cached. Returns its index in `scripts`.
    fn prepare(&mut self, script: &Script) -> mlua::Result<i64> {
        let state = &self.state;
        state.version.set(Version::Resp2);
        state.random.reset();
        state.json.set(JsonSettings::default());
        state.failure.take();
        state.is_loading.set(false);
        state.is_in_library.set(script.function().is_some());
        interrupt::reset(&self.lua)?;
        if script.function().is_some() {
            return self.prepare_library(script).map(|index| -(index as i64));
        }
        // A constant may be as long as the text.
        interrupt::expect_value(&self.lua, script.body().len())?;
        if let Some(index) = self.cache.get(script.sha1()) {
            return Ok(index as i64);
        }
        let (function, bytes) =
            self.compile_text(script, sandbox::CHUNK_NAME, "script (new function)")?;
        let index = self.cache.insert(script.sha1(), bytes);
        self.scripts.raw_set(index, function).inspect_err(|_| self.forget_scripts())?;
        Ok(index as i64)
    }

    /// Compiles a library if it is not cached. Returns its index in `libraries`.
    fn prepare_library(&mut self, script: &Script) -> mlua::Result<usize> {
        if let Some(index) = self.libraries.get(script.sha1()) {
            return Ok(index);
        }
        self.state.begin_load();
        let (function, bytes) =
            self.compile_text(script, sandbox::LIBRARY_CHUNK_NAME, "function")?;
        let (chunk, value_bytes) = barriers::instrument(&self.lua, &function, ChunkKind::Library)?;
        let library = self.lua.create_table()?;
        library.raw_set("chunk", chunk)?;
        library.raw_set("value_bytes", value_bytes)?;
        let index = self.libraries.insert(script.sha1(), bytes);
        self.scripts.raw_set(-(index as i64), library).inspect_err(|_| self.forget_scripts())?;
        Ok(index)
    }

    /// Returns the compiled text of a script, and its memory in bytes. Errors mention `chunk_name` and `kind`.
    fn compile_text(
        &self,
        script: &Script,
        chunk_name: &str,
        kind: &str,
    ) -> mlua::Result<(Function, usize)> {
        // While the collector is paused, the heap grows by at least the size of the compiled script.
        let before = self.lua.used_memory();
        let compile = || compiler::compile(&self.lua, script.body(), chunk_name.as_bytes());
        let function = self.state.memory.collector.paused(compile);
        // The pieces of the text are garbage. Constants that Lua holds already add nothing to the heap; the text is as long as they are.
        let bytes = self
            .lua
            .used_memory()
            .saturating_sub(before + script.body().len())
            .max(script.body().len());
        let function = function?.map_err(|message| {
            let message = message.to_string_lossy();
            mlua::Error::runtime(format!("Error compiling {kind}: {message}"))
        })?;
        Ok((function, bytes))
    }

    /// Runs a compiled script, and returns its value.
    fn call(
        &self,
        script: &Script,
        index: i64,
        args: Args<'_>,
        keys_len: usize,
    ) -> mlua::Result<Value> {
        let lua = &self.lua;
        let strings = |skipped, len| args.iter().skip(skipped).take(len).map(ScriptArgument);
        let keys = lua.create_sequence_from(strings(FIRST_KEY, keys_len))?;
        let rest = lua.create_sequence_from(strings(FIRST_KEY + keys_len, args.len()))?;
        // A host that refuses slow steps runs the script again elsewhere when a command turns out to be too long.
        let takes_long_commands =
            script.uses_unpack && !with_host(|host| host.refuses_slow_steps());
        match script.function() {
            Some(name) => self.run_limited((
                index,
                takes_long_commands,
                keys,
                rest,
                name,
                script.refuses_changes,
            )),
            None => self.run_limited((index, takes_long_commands, keys, rest)),
        }
    }

    /// Calls `run` of the sandbox within the memory limit, and returns the script's value.
    fn run_limited(&self, arguments: impl IntoLuaMulti) -> mlua::Result<Value> {
        let lua = &self.lua;
        let run = || self.run.call(arguments);
        match self.state.memory.limited(lua, self.options.memory_bytes_max, run)? {
            (true, value) => interrupt::fail_if_stopped().map(|()| value),
            // Lua calls no error handler when it has no memory left.
            (false, Value::String(text)) => Err(mlua::Error::runtime(text.to_string_lossy())),
            (false, _) => Err(mlua::Error::runtime("unknown error")),
        }
    }

    fn write(&self, value: &Value, reply: &mut Reply<'_>) -> mlua::Result<()> {
        let mut writer = ReplyWriter {
            lua: &self.lua,
            field_names: &self.field_names,
            script_version: self.state.version.get(),
            position_max: reply.position() + self.options.reply_bytes_max,
            depth: 0,
            reply,
        };
        writer.value(value)
    }

    /// Returns why the script has failed: it was stopped, has raised an error, or else for `error`.
    fn take_error(&self, error: &mlua::Error) -> ScriptError {
        let raised = self.state.failure.take();
        let error = interrupt::take_stop().or(raised).unwrap_or_else(|| ScriptError {
            line: format!("ERR {}", raise::message(error)).into_bytes(),
            location: None,
        });
        let text = error.line.strip_prefix(b"ERR ").unwrap_or_default();
        if text == memory::EXHAUSTED.as_bytes() || raise::is_c_stack_overflow(text) {
            interrupt::note_limit();
        }
        error
    }

    /// Frees what the last script has left.
    fn clean_up(&mut self) {
        if self.state.reply.borrow().capacity() > KEPT_BYTES_MAX {
            self.state.reply.take();
        }
        if self.state.request.borrow().memory_bytes() > KEPT_BYTES_MAX {
            self.state.request.take();
        }
        while let Some(index) = self.cache.evict() {
            // It needs no memory to replace what is in a table.
            let _ = self.scripts.raw_set(index, false);
        }
        while let Some(index) = self.libraries.evict() {
            let _ = self.scripts.raw_set(-(index as i64), false);
        }
        // An idle engine would keep its garbage. A collection takes longer with large libraries, so it has to be rarer.
        let garbage_bytes_max = GARBAGE_BYTES_MAX + self.libraries.bytes();
        if self.state.memory.memory_bytes(&self.lua) > self.collected_bytes + garbage_bytes_max {
            self.collect();
        }
        // Polls collect garbage, but a short script ends before its first poll.
        self.state.memory.collect_if_due(&self.lua);
    }

    fn collect(&mut self) {
        // A script that was stopped may have left its arguments, changes of a library, and an error. `run` removes the first two.
        let _ = self.run.call::<()>(());
        let _ = raise::take_value(&self.lua);
        self.state.memory.shrink(&self.lua);
        self.collected_bytes = self.lua.used_memory();
    }
}

fn write_failure(error: ScriptError, script: &Script, reply: &mut Reply<'_>) {
    let mut line = error.line;
    line.truncate(until_nul(&line).len());
    if let Some(location) = error.location {
        let name = script.function().map_or_else(|| script.sha1().to_string(), str::to_owned);
        line.extend_from_slice(format!(" script: {name}, on {location}.").as_bytes());
    }
    write_error(reply, &line);
}

/// An element of `KEYS` or `ARGV`. Converting it counts as a step, because a request may have millions of them.
struct ScriptArgument<'a>(&'a [u8]);

impl IntoLua for ScriptArgument<'_> {
    fn into_lua(self, lua: &Lua) -> mlua::Result<Value> {
        interrupt::charge(lua, self.0.len())?;
        lua.create_string(self.0).map(Value::String)
    }
}

/// Where the keys of a script begin in the arguments of `EVAL`: behind the name, the script and the number of keys.
const FIRST_KEY: usize = 3;
/// Buffers longer than this are freed after a script, in bytes.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// Most garbage that stays after a script, in bytes, besides as much as the libraries take.
const GARBAGE_BYTES_MAX: usize = 2 << 20;

impl EngineState {
    fn new(lua: &Lua) -> mlua::Result<Self> {
        Ok(Self {
            request: RefCell::default(),
            reply: RefCell::default(),
            version: Cell::default(),
            random: Rand48::default(),
            json: Rc::default(),
            memory: MemoryBudget::new(lua)?,
            is_in_library: Cell::new(false),
            is_loading: Cell::new(false),
            loaded_bytes: Cell::new(None),
            failure: RefCell::new(None),
        })
    }

    /// Tells the host that a library is being loaded, unless it knows that.
    pub(crate) fn begin_load(&self) {
        if !self.is_loading.replace(true) {
            with_host(|host| host.begin_load());
        }
    }

    /// Tells the host that the loading of a library has ended, if it has begun.
    pub(crate) fn end_load(&self, has_succeeded: bool) {
        if self.is_loading.take() {
            with_host(|host| host.end_load(has_succeeded));
        }
    }

    /// Notes an error that no script caught. Lua calls it where the error was raised.
    pub(crate) fn record_error(&self, lua: &Lua, problem: &Value) -> mlua::Result<()> {
        if interrupt::is_stopped() {
            return Ok(());
        }
        let caught;
        let problem = match problem {
            Value::Error(error) => {
                caught = raise::caught(lua, self, error)?;
                &caught
            }
            problem => problem,
        };
        let line = match problem {
            Value::Table(table) => match lua.coerce_string(table.get("err")?)? {
                Some(line) => line.as_bytes().to_vec(),
                _ => b"ERR unknown error".to_vec(),
            },
            other => match lua.coerce_string(other.clone())? {
                Some(text) => [b"ERR ", &*text.as_bytes()].concat(),
                None => format!("ERR {}", other.to_string()?).into_bytes(),
            },
        };
        self.failure.replace(Some(ScriptError::here(lua, line)));
        Ok(())
    }
}

/// Returns the innermost line of a script on the stack: `@user_script:1`.
fn location(lua: &Lua) -> Option<String> {
    // `error` and a function of ours may lie between, and a level for each tail call.
    (0..8).find_map(|level| {
        let location = lua.inspect_stack(level, |frame| {
            let source = frame.source();
            let line = frame.current_line();
            let source = source.source.filter(|source| *source != sandbox::SOURCE_NAME)?;
            Some(format!("{source}:{}", line?))
        });
        location.flatten()
    })
}
