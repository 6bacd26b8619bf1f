//! EVAL script numkeys [key ...] [arg ...], EVALSHA sha1 numkeys ..., EVAL_RO, EVALSHA_RO
//!
//! Runs a Lua script, given as text or by its SHA1. No other command runs on its keys meanwhile. The variants with RO refuse to
//! write. A script has no time limit.
//!
//! > EVAL "return redis.call('SET', KEYS[1], ARGV[1])" 1 key value
//! OK
//! > EVAL "return {KEYS[1], #ARGV, redis.call('GET', KEYS[1])}" 1 key a b
//! 1) "key"
//! 2) (integer) 2
//! 3) "value"
//! > EVAL "return {redis.call('PING'), redis.call('ECHO', ARGV[1]), redis.call('TIME')[1]}" 0 hello
//! 1) PONG
//! 2) "hello"
//! 3) "1700000000"
//! > EVALSHA 0000000000000000000000000000000000000000 0
//! (error) NOSCRIPT No matching script. Please use EVAL.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use annulet_scripting::{Engine, EngineOptions, Host, LogLevel, Script, Sha1};

use crate::api::acl::{DenialContext, User, script_user};
use crate::api::context::Supervisor;
use crate::api::prelude::*;
use crate::api::script_cache::ScriptCache;
use crate::api::spec::PubSub;

const INSIDE: Flags = Flags::NO_SCRIPT
    .and(Flags::STALE)
    .and(Flags::SKIP_MONITOR)
    .and(Flags::NO_MANDATORY_KEYS)
    .and(Flags::ACCESS);

pub(crate) const EVAL: Spec = Spec {
    name: "eval",
    summary: "Runs a Lua script.",
    since: "2.6.0",
    group: Group::Scripting,
    arity: Arity::AtLeast(3),
    keys: Keys::Counted(2),
    flags: INSIDE.and(Flags::UPDATE),
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, (text, false))),
    extras: &Extras::NONE,
};

pub(crate) const EVALSHA: Spec = Spec {
    name: "evalsha",
    summary: "Runs a Lua script by its SHA1.",
    run: Run::Keys(|cx, args, reply| run_sha1(cx, args, reply, false)),
    flags: EVAL.flags.and(Flags::SCRIPT_BY_SHA1),
    ..EVAL
};

pub(crate) const EVAL_RO: Spec = Spec {
    name: "eval_ro",
    summary: "Runs a Lua script without writes.",
    since: "7.0.0",
    flags: INSIDE.and(Flags::READ),
    run: Run::Keys(|cx, args, reply| run(cx, args, reply, (text, true))),
    ..EVAL
};

pub(crate) const EVALSHA_RO: Spec = Spec {
    name: "evalsha_ro",
    summary: "Runs a Lua script by its SHA1, without writes.",
    run: Run::Keys(|cx, args, reply| run_sha1(cx, args, reply, true)),
    flags: EVAL_RO.flags.and(Flags::SCRIPT_BY_SHA1),
    ..EVAL_RO
};

/// Hexadecimal digits of a SHA1.
const SHA1_DIGITS: usize = 40;

/// Most distinct errors of commands that are remembered for the statistics of one script.
const COMMAND_ERRORS_MAX: usize = 10_000;

/// CPU time up to which a worker goes on loading a library, in microseconds.
const LOAD_MICROS_MAX: u64 = 100_000;

/// An engine reports its memory again when that has changed by this many bytes.
const REPORTED_BYTES_STEP: usize = 64 * 1024;

/// A thread keeps further idle engines only while they all take at most this many bytes.
const IDLE_BYTES_MAX: usize = 16 * 1024 * 1024;

thread_local! {
    /// The engines that run no script. A thread needs several while scripts wait for the owners of their keys.
    #[expect(clippy::vec_box, reason = "an engine is moved for each script")]
    static IDLE_ENGINES: RefCell<Vec<Box<CountedEngine>>> = const { RefCell::new(Vec::new()) };
}

/// An engine whose memory counts in [`ENGINES_BYTES`].
struct CountedEngine {
    engine: Engine,
    reported_bytes: usize,
}

impl Drop for CountedEngine {
    fn drop(&mut self) {
        ENGINES_BYTES.fetch_sub(self.reported_bytes, Ordering::Relaxed);
    }
}

/// The memory that the engines of all threads hold between scripts, in bytes.
static ENGINES_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns the memory that Lua holds between scripts in the whole process, in bytes.
pub fn engines_bytes() -> usize {
    ENGINES_BYTES.load(Ordering::Relaxed)
}

/// How a request names the script that it runs.
#[derive(Clone, Copy, Debug)]
pub enum ScriptSource<'a> {
    /// The text, as in EVAL.
    Text(&'a [u8]),
    /// The SHA1, as in EVALSHA.
    Sha1(Sha1),
}

impl<'a> ScriptSource<'a> {
    /// Returns whether the script is known to have the flag `no-writes`.
    pub fn declares_no_writes(self, scripts: &ScriptCache) -> bool {
        match self {
            Self::Text(text) => Script::new(text).is_ok_and(|it| it.flags().no_writes),
            Self::Sha1(sha1) => scripts.find(sha1).is_some_and(|it| it.script.flags().no_writes),
        }
    }

    /// Returns the script of a request; `None` if its command runs none, or the SHA1 is malformed.
    pub fn of(spec: &Spec, args: Args<'a>) -> Option<Self> {
        if !spec.is_script() || spec.flags.contains(Flags::CALLS_FUNCTION) {
            None
        } else if spec.flags.contains(Flags::SCRIPT_BY_SHA1) {
            Sha1::from_hex(args.at(1)).map(Self::Sha1)
        } else {
            Some(Self::Text(args.at(1)))
        }
    }
}

/// Finds the script that a request names.
type Find = fn(&ScriptCache, &[u8]) -> Result<Option<Arc<Script>>, Error>;

fn text(scripts: &ScriptCache, word: &[u8]) -> Result<Option<Arc<Script>>, Error> {
    scripts.insert(word, false).map(Some)
}

fn sha1(scripts: &ScriptCache, word: &[u8]) -> Result<Option<Arc<Script>>, Error> {
    Ok(scripts.find(Sha1::from_hex(word).ok_or_else(no_script)?).map(|cached| cached.script))
}

/// Returns the error for a SHA1 that no node knows.
pub fn no_script() -> Error {
    Error::other("NOSCRIPT No matching script. Please use EVAL.")
}

/// Compiles a script, for SCRIPT LOAD. Some long texts take minutes, so `is_cancelled` is asked meanwhile.
///
/// # Errors
/// When it is not Lua, or the compiler was cancelled.
pub fn compile_script(text: &[u8], is_cancelled: impl Fn() -> bool) -> Outcome {
    let script = Script::new(text)?;
    with_engine(|engine| {
        engine.compile(&script, &mut CompilerHost(|| is_cancelled().then_some("cancelled")))
    })
}

/// The host of Lua that runs no commands. Its function returns the reason to stop, if there is one.
pub(super) struct CompilerHost<F>(pub(super) F);

impl<F: Fn() -> Option<&'static str>> Host for CompilerHost<F> {
    fn call(&mut self, _: Args<'_>, _: &mut Reply<'_>) {}

    fn must_stop(&mut self) -> Option<&'static str> {
        self.0()
    }
}

/// Calls `act` with an engine of this thread.
pub(super) fn with_engine<T>(
    act: impl FnOnce(&mut Engine) -> Result<T, Error>,
) -> Result<T, Error> {
    let mut counted = match IDLE_ENGINES.with_borrow_mut(Vec::pop) {
        Some(counted) => counted,
        None => Box::new(CountedEngine {
            engine: Engine::new(EngineOptions::default())?,
            reported_bytes: 0,
        }),
    };
    let outcome = act(&mut counted.engine);
    let bytes = counted.engine.used_bytes();
    if bytes.abs_diff(counted.reported_bytes) >= REPORTED_BYTES_STEP {
        let before = std::mem::replace(&mut counted.reported_bytes, bytes);
        // Wraps around when the memory has shrunk, as the sum then does.
        ENGINES_BYTES.fetch_add(bytes.wrapping_sub(before), Ordering::Relaxed);
    }
    IDLE_ENGINES.with_borrow_mut(|idle| {
        if idle.is_empty()
            || bytes + idle.iter().map(|it| it.reported_bytes).sum::<usize>() <= IDLE_BYTES_MAX
        {
            idle.push(counted);
        }
    });
    outcome
}

fn run_sha1(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    is_read_only: bool,
) -> Outcome {
    // As in Redis, a word of another length is refused before the number of keys is looked at.
    match args.at(1).len() {
        SHA1_DIGITS => run(cx, args, reply, (sha1, is_read_only)),
        _ => Err(no_script()),
    }
}

fn run(
    cx: &mut Context<'_>,
    args: Args<'_>,
    reply: &mut Reply<'_>,
    (find, is_read_only): (Find, bool),
) -> Outcome {
    let keys = key_count(args)?;
    let supervisor = cx.nested()?.supervisor;
    let Some(script) = find(supervisor.scripts(), args.at(1))? else {
        // Before a command is offloaded, its node fetches missing scripts from the other nodes.
        cx.budget(Cost::Unknown)?;
        return Err(no_script());
    };
    run_script(cx, (args, keys), reply, &script, is_read_only)
}

/// Returns the argument `numkeys` of a request.
pub(super) fn key_count(args: Args<'_>) -> Result<usize, Error> {
    let keys = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let keys =
        usize::try_from(keys).map_err(|_| Error::other("ERR Number of keys can't be negative"))?;
    if keys > args.len() - 3 {
        return Err(Error::other("ERR Number of keys can't be greater than number of args"));
    }
    Ok(keys)
}

/// Runs the script or the function of a request that has `keys` keys.
pub(super) fn run_script(
    cx: &mut Context<'_>,
    (args, keys): (Args<'_>, usize),
    reply: &mut Reply<'_>,
    script: &Script,
    is_read_only: bool,
) -> Outcome {
    let table = cx.nested()?.dispatcher;
    let supervisor = cx.nested()?.supervisor;
    let flags = script.flags();
    if needs_memory(script) && cx.nested()?.is_out_of_memory() {
        return Err(Error::OutOfMemory);
    }
    if declares_writes(script)
        && let Some(refusal) = &cx.nested()?.write_refusal
    {
        return Err(refusal.clone());
    }
    if is_read_only && declares_writes(script) {
        return Err(Error::other(
            "ERR Can not execute a script with write flag using *_ro command.",
        ));
    }
    if script.may_take_long() {
        cx.budget(Cost::Unknown)?;
    }
    let user = script_user::user_of(table, args)?;
    let start = reply.position();
    cx.nested()?.progress.is_in_script = true;
    let is_read_only = is_read_only || flags.no_writes;
    let bytes_max = cx.temporary_bytes_max() as usize;
    let mut host = ScriptHost {
        cx,
        table,
        user: user.as_deref(),
        supervisor,
        is_read_only,
        allows_oom: flags.allow_oom,
        script,
        began_micros: supervisor.cpu_micros(),
        is_loading: false,
        load_micros: 0,
        has_exceeded_limit: false,
        command_errors: BTreeSet::new(),
    };
    with_engine(|engine| {
        engine.within(bytes_max, |engine| engine.run(script, args, keys, &mut host, reply));
        Ok(())
    })?;
    script.note_load(host.load_micros);
    script.note_run(supervisor.cpu_micros().saturating_sub(host.began_micros));
    let has_exceeded_limit = host.has_exceeded_limit;
    let nested = cx.nested()?;
    (nested.progress.is_in_script, nested.ignores_oom) = (false, false);
    if has_exceeded_limit {
        let text =
            reply.since(start).strip_prefix(b"-").unwrap_or(b"ERR the script exceeded a limit");
        nested.abort(Error::Other(String::from_utf8_lossy(text.trim_ascii_end()).into_owned()));
    }
    nested.check_not_aborted()
}

/// Returns whether a full node refuses the script before it begins. A script without a line of flags begins, and is refused
/// only if its first write needs memory.
pub(crate) fn needs_memory(script: &Script) -> bool {
    declares_writes(script) && !script.flags().allow_oom
}

/// Returns whether the script has a line of flags without `no-writes`. Such a script counts as a write, whatever it does.
pub(crate) fn declares_writes(script: &Script) -> bool {
    let flags = script.flags();
    flags.are_declared && !flags.no_writes
}

/// The host of a script: commands run on the slots that its request has locked, or at the owners of their keys.
struct ScriptHost<'c, 'a> {
    cx: &'c mut Context<'a>,
    table: &'a dyn Dispatcher,
    /// `None` if the user is unrestricted.
    user: Option<&'c User>,
    is_read_only: bool,
    /// Whether the script has the flag `allow-oom`.
    allows_oom: bool,
    supervisor: &'a dyn Supervisor,
    script: &'c Script,
    /// The supervisor's CPU time when the script began, after its library was loaded, in microseconds.
    began_micros: u64,
    /// Whether the engine is loading the library of the function.
    is_loading: bool,
    /// The CPU time that this has taken, in microseconds.
    load_micros: u64,
    has_exceeded_limit: bool,
    /// Digests of the errors that its commands have returned.
    command_errors: BTreeSet<Sha1>,
}

impl ScriptHost<'_, '_> {
    /// Takes an error that has not come from a running command. A [restriction](Error::is_restriction) may abort the script.
    fn note_error(&mut self, error: &Error) {
        if let Ok(nested) = self.cx.nested() {
            nested.note_error(error);
            // The script is stopped at its next poll, or at its end.
            let _ = nested.check_restriction();
        }
    }

    /// Returns whether a worker is loading a library and may go on. If it stopped as early as for a script, it would never get a
    /// large library, and each call would be offloaded.
    fn may_go_on_loading(&self) -> bool {
        self.is_loading
            && self.cx.is_cost_limited()
            && self.supervisor.cpu_micros() < LOAD_MICROS_MAX
    }
}

impl Host for ScriptHost<'_, '_> {
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>) {
        let start = reply.position();
        let spec = command(self.table, args, self.is_read_only);
        if let Err(error) = &spec {
            self.note_error(error);
            match self.table.find(args.name()) {
                Some(known) => self.supervisor.record(known, args, None, b"-ERR"),
                None => self.supervisor.record_error(b"ERR"),
            }
        }
        let outcome = spec.and_then(|spec| {
            if let Some(user) = self.user
                && let Err(denial) = user.check(self.table, spec, args)
            {
                let error = denial.error(user, DenialContext::Script);
                self.supervisor.record(spec, args, None, b"-ERR");
                self.supervisor.record_denial(denial);
                return Err(error);
            }
            if spec.flags.contains(Flags::WRITE)
                && let Some(refusal) = self.cx.nested()?.write_refusal.clone()
            {
                self.supervisor.record(spec, args, None, format!("-{refusal}").as_bytes());
                return Err(refusal);
            }
            let nested = self.cx.nested()?;
            if !nested.progress.has_written && spec.flags.contains(Flags::WRITE) {
                nested.ignores_oom =
                    self.allows_oom || !spec.flags.intersects(self.supervisor.refused_when_full());
                if !nested.ignores_oom && nested.is_out_of_memory() {
                    self.supervisor.record(spec, args, None, b"-OOM command not allowed");
                    return Err(Error::OutOfMemory);
                }
            }
            self.table.call(self.cx, spec, args, true, reply)
        });
        if let Err(error) = outcome {
            reply.truncate(start);
            reply.error(&error);
        }
        if let Some(line) = reply.since(start).strip_prefix(b"-")
            && self.command_errors.len() < COMMAND_ERRORS_MAX
        {
            self.command_errors.insert(Sha1::of(line.trim_ascii_end()));
        }
    }

    fn error_returned(&mut self, line: &[u8]) {
        // As in Redis, the error of a command that the script passes on counts once. An abort replaces the reply.
        if !self.command_errors.contains(&Sha1::of(line.trim_ascii_end()))
            && !self.has_exceeded_limit
            && self.cx.nested().and_then(|nested| nested.check_not_aborted()).is_ok()
        {
            self.supervisor.record_error(line);
        }
    }

    fn random_seed(&mut self) -> u64 {
        self.supervisor.random()
    }

    fn may_run(&mut self, args: Args<'_>) -> Option<bool> {
        match (self.user, self.table.resolve(args)) {
            (Some(user), Ok(spec)) => Some(user.check(self.table, spec, args).is_ok()),
            (user, _) => self.table.find(args.name()).map(|_| user.is_none()),
        }
    }

    fn must_stop(&mut self) -> Option<&'static str> {
        if self.may_go_on_loading() {
            return None;
        }
        // The client gets the reason of the abort instead of this text.
        self.cx.nested().and_then(|nested| nested.check()).err().map(|_| "aborted")
    }

    fn before_slow_step(&mut self) -> Option<&'static str> {
        if self.may_go_on_loading() {
            return None;
        }
        if let (Err(error), Ok(nested)) = (self.cx.budget(Cost::Unknown), self.cx.nested()) {
            nested.abort(error);
        }
        self.must_stop()
    }

    fn refuses_slow_steps(&self) -> bool {
        self.cx.is_cost_limited()
    }

    fn begin_load(&mut self) {
        self.is_loading = true;
    }

    fn end_load(&mut self, has_succeeded: bool) {
        self.is_loading = false;
        let now_micros = self.supervisor.cpu_micros();
        self.load_micros +=
            now_micros.saturating_sub(std::mem::replace(&mut self.began_micros, now_micros));
        if !has_succeeded && self.cx.is_cost_limited() {
            self.script.note_slow_load();
        }
    }

    fn limit_exceeded(&mut self) {
        self.has_exceeded_limit = true;
    }

    fn limit_caught(&mut self) {
        // A worker has lower limits, so the script first runs again on another thread.
        if self.before_slow_step().is_none() {
            let text = "ERR the script was rolled back, because it has caught the error of a limit that Redis does not have. Remove pcall to see that error";
            self.note_error(&Error::Restriction(text.to_owned()));
        }
    }

    fn log(&mut self, level: LogLevel, message: &[u8]) {
        self.supervisor.log(level, message);
    }
}

/// Returns the command that a script calls, or an error if it may not.
fn command(
    table: &dyn Dispatcher,
    args: Args<'_>,
    is_read_only: bool,
) -> Result<&'static Spec, Error> {
    let spec = table.resolve(args).map_err(|error| match error {
        Error::WrongArity { .. } => {
            Error::other("ERR Wrong number of args calling Redis command from script")
        }
        // The reason why the command is not supported.
        Error::Restriction(_) | Error::Other(_) => error,
        _ => Error::other("ERR Unknown Redis command called from script"),
    })?;
    if spec.flags.contains(Flags::NO_SCRIPT) {
        return Err(Error::other("ERR This Redis command is not allowed from script"));
    }
    let publishes = matches!(spec.run, Run::PubSub(PubSub::Publish(_)));
    let has_effects = spec.is_write() || publishes || spec.flags.contains(Flags::MAY_REPLICATE);
    if is_read_only && has_effects {
        return Err(Error::other("ERR Write commands are not allowed from read-only scripts."));
    }
    Ok(spec)
}
