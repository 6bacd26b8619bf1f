//! A Lua state of one thread, the scripts it has compiled, and what runs them.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use annulet_resp::{Args, Error, OwnedArgs, Reply, Version};
use bytes::BytesMut;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, Value, VmState};

use crate::arguments::until_nul;
use crate::cache::CompiledScriptCache;
use crate::error_reply::write_error;
use crate::host::{HOST, Host, with_host};
use crate::library::JsonSettings;
use crate::memory::MemoryBudget;
use crate::random::Rand48;
use crate::to_reply::{ReplyFieldNames, ReplyWriter};
use crate::{Script, Sha1, raise, sandbox, script};

/// Lua instructions between two checks whether the script must stop. One of them may call a function that takes a millisecond,
/// such as a search in a long string.
const INSTRUCTIONS_PER_QUESTION: u32 = 1_000;

/// Limits and settings of an engine.
#[derive(Clone, Copy, Debug)]
pub struct EngineOptions {
    /// Memory that a script may take besides its arguments, in bytes. A script that needs more ends with an error.
    pub memory_bytes_max: usize,
    /// Length of one reply, in bytes.
    pub reply_bytes_max: usize,
    /// Memory of the compiled scripts that are kept, in bytes.
    pub cache_bytes_max: usize,
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self { memory_bytes_max: 128 << 20, reply_bytes_max: 256 << 20, cache_bytes_max: 3 << 20 }
    }
}

/// Runs scripts, one at a time. Stays on the thread that made it.
pub struct Engine {
    lua: Lua,
    state: Rc<EngineState>,
    /// Compiled scripts, by the indices of the cache. A handle for each would take a place on Lua's stack.
    scripts: Table,
    run: Function,
    cache: CompiledScriptCache,
    field_names: ReplyFieldNames,
    options: EngineOptions,
    /// Memory after the last full collection, in bytes.
    collected_bytes: usize,
}

/// The state that the functions of an engine share while a script runs.
#[derive(Default)]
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
    /// The error that ended the script.
    failure: RefCell<Option<ScriptError>>,
    /// Whether the host has stopped the script.
    pub(crate) is_stopped: Cell<bool>,
}

/// An error that a script did not catch.
struct ScriptError {
    /// The error reply, its code first.
    line: Vec<u8>,
    /// Where the error was raised: `@user_script:1`.
    location: Option<String>,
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
        let state = Rc::new(EngineState::default());
        let (scripts, run) = sandbox::build(&lua, &state)?;
        let field_names = ReplyFieldNames::new(&lua)?;
        lua.gc_collect()?;
        let collected_bytes = lua.used_memory();
        let cache = CompiledScriptCache::new(options.cache_bytes_max);
        let engine =
            Self { lua, state, scripts, run, cache, field_names, options, collected_bytes };
        engine.watch()?;
        Ok(engine)
    }

    /// Compiles a script unless that was done before.
    ///
    /// # Errors
    /// When it is not Lua, with the line that is wrong.
    pub fn check(&mut self, script: &Script) -> Result<(), Error> {
        let outcome = self.compiled(script).map(drop);
        self.clean_up();
        outcome
    }

    /// Forgets all compiled scripts, for `SCRIPT FLUSH`.
    pub fn forget_scripts(&mut self) {
        self.cache.clear();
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
    /// `args` are those of `EVAL` or `EVALSHA`. `keys_len` of them, from the fourth on, are `KEYS`; the others behind
    /// are `ARGV`.
    pub fn run(
        &mut self,
        script: &Script,
        args: Args<'_>,
        keys_len: usize,
        host: &mut dyn Host,
        reply: &mut Reply<'_>,
    ) {
        let index = match self.compiled(script) {
            Ok(index) => index,
            Err(error) => {
                reply.error(&error);
                return self.clean_up();
            }
        };
        let state = &self.state;
        state.version.set(Version::Resp2);
        state.random.reset();
        state.json.set(JsonSettings::default());
        state.failure.take();
        let outcome = HOST.set(host, || self.call(index, args, keys_len));
        match outcome {
            Ok((true, value)) if !self.state.is_stopped.get() => self.write(&value, reply),
            outcome => self.write_failure(script.sha1(), outcome.map(|(_, value)| value), reply),
        }
        self.clean_up();
    }

    /// Returns the index of the compiled script.
    fn compiled(&mut self, script: &Script) -> Result<usize, Error> {
        if let Some(index) = self.cache.get(script.sha1()) {
            return Ok(index);
        }
        let name = sandbox::CHUNK_NAME.as_bytes();
        // While the collector is stopped, the heap grows by at least the size of the compiled script.
        self.lua.gc_stop();
        let before = self.lua.used_memory();
        let function = sandbox::compile(&self.lua, script.body(), name);
        // Constants that Lua holds already, perhaps as garbage, add nothing to the heap; the text is as long as they are.
        let bytes = self.lua.used_memory().saturating_sub(before).max(script.body().len());
        self.lua.gc_restart();
        let function = function.map_err(|problem| {
            let problem = String::from_utf8_lossy(&problem);
            script::error(format!("Error compiling script (new function): {problem}"))
        })?;
        let index = self.cache.insert(script.sha1(), bytes);
        if self.scripts.raw_set(index, function).is_err() {
            self.forget_scripts();
            return Err(script::error("not enough memory"));
        }
        Ok(index)
    }

    /// Runs a compiled script. Returns whether it ended without an error, and its value.
    fn call(&self, index: usize, args: Args<'_>, keys_len: usize) -> mlua::Result<(bool, Value)> {
        let strings = |skipped, len| args.iter().skip(skipped).take(len).map(LuaString::wrap);
        let keys = self.lua.create_sequence_from(strings(FIRST_KEY, keys_len))?;
        let rest = self.lua.create_sequence_from(strings(FIRST_KEY + keys_len, args.len()))?;
        let run = || self.run.call((index, keys, rest));
        self.state.memory.limited(&self.lua, self.options.memory_bytes_max, run)
    }

    fn write(&self, value: &Value, reply: &mut Reply<'_>) {
        let start = reply.position();
        let mut writer = ReplyWriter {
            field_names: &self.field_names,
            script_version: self.state.version.get(),
            position_max: start + self.options.reply_bytes_max,
            depth: 0,
            reply,
        };
        if let Err(error) = writer.value(value) {
            reply.truncate(start);
            write_error(reply, format!("ERR {}", raise::message(&error)).as_bytes());
        }
    }

    fn write_failure(&self, sha1: Sha1, outcome: mlua::Result<Value>, reply: &mut Reply<'_>) {
        let failure = self.state.failure.take().unwrap_or_else(|| {
            // Lua calls no handler when it has no memory left.
            let text = match outcome {
                Ok(Value::String(text)) => text.to_string_lossy(),
                Ok(_) => "unknown error".to_owned(),
                Err(error) => raise::message(&error),
            };
            ScriptError { line: format!("ERR {text}").into_bytes(), location: None }
        });
        let mut line = failure.line;
        line.truncate(until_nul(&line).len());
        if let Some(location) = failure.location {
            line.extend_from_slice(format!(" script: {sha1}, on {place}.").as_bytes());
        }
        write_error(reply, &line);
    }

    /// Resets the state for the next script.
    fn clean_up(&mut self) {
        if self.state.is_stopped.replace(false) {
            // After a stop the hook runs at every instruction: this restores its interval.
            let _ = self.watch();
        }
        if self.state.reply.borrow().capacity() > KEPT_BYTES_MAX {
            self.state.reply.take();
        }
        if self.state.request.borrow().held_bytes() > KEPT_BYTES_MAX {
            self.state.request.take();
        }
        while let Some(index) = self.cache.evict() {
            // It needs no memory to replace what is in a table.
            let _ = self.scripts.raw_set(index, false);
        }
        // Lua collects garbage only while it allocates, so an idle engine would keep it.
        if self.state.memory.held_bytes(&self.lua) > self.collected_bytes + GARBAGE_BYTES_MAX {
            self.collect();
        }
    }

    fn collect(&mut self) {
        // A script that was stopped may have left its arguments, which `run` replaces, and an error.
        let _ = self.run.call::<()>(());
        let _ = raise::take_value(&self.lua);
        self.state.memory.collect(&self.lua);
        self.collected_bytes = self.lua.used_memory();
    }

    /// Lets the host check regularly whether the script must stop, in coroutines as well.
    fn watch(&self) -> mlua::Result<()> {
        let state = Rc::clone(&self.state);
        let triggers = HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_QUESTION);
        self.lua.set_global_hook(triggers, move |lua, _| {
            state.ask_host(lua)?;
            state.memory.pace_collector(lua);
            Ok(VmState::Continue)
        })
    }
}

/// Where the keys of a script begin in the arguments of `EVAL`: behind the name, the script and the number of keys.
const FIRST_KEY: usize = 3;
/// Buffers longer than this are freed after a script, in bytes.
const KEPT_BYTES_MAX: usize = 256 << 10;
/// Most garbage that stays after a script, in bytes.
const GARBAGE_BYTES_MAX: usize = 2 << 20;

impl EngineState {
    /// Notes an error that no script caught. Lua calls it where the error was raised.
    pub(crate) fn record_error(&self, lua: &Lua, problem: &Value) -> mlua::Result<()> {
        if self.is_stopped.get() {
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
        self.failure.replace(Some(ScriptError { line, location: location(lua, 1) }));
        Ok(())
    }

    /// Asks the host whether the script must stop.
    ///
    /// # Errors
    /// When it must. From then on each instruction of Lua is an error, so that a script cannot catch it and go on.
    pub(crate) fn ask_host(&self, lua: &Lua) -> mlua::Result<()> {
        let Some(reason) = with_host(|host| host.must_stop()) else { return Ok(()) };
        let line = format!("ERR {reason}").into_bytes();
        self.failure.replace(Some(ScriptError { line, location: location(lua, 0) }));
        self.is_stopped.set(true);
        let stopped = || mlua::Error::runtime("stopped");
        let triggers = HookTriggers::new().every_nth_instruction(1);
        lua.set_global_hook(triggers, move |_, _| Err(stopped()))?;
        Err(stopped())
    }
}

/// Returns the innermost line of a script on the stack, from `level` on: `@user_script:1`.
fn location(lua: &Lua, level: usize) -> Option<String> {
    // `error` and a function of ours may lie between, and a level for each tail call.
    (level..level + 6).find_map(|level| {
        let location = lua.inspect_stack(level, |frame| {
            let (source, line) = (frame.source(), frame.current_line());
            let source = source.source.filter(|source| *source != sandbox::SOURCE_NAME)?;
            Some(format!("{source}:{}", line?))
        });
        location.flatten()
    })
}
