//! Stops the script that runs on this thread: when its host says so, or at a limit.
//!
//! Lua polls the host through its instruction hook; functions in Rust [`charge`] the steps of their loops. One instruction may
//! copy or scan a whole string or table, so the poll interval shrinks as the script's largest value grows.
//!
//! A stop is an error that scripts cannot catch: each function of the sandbox that catches errors raises it again.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use mlua::{Error, HookTriggers, Lua, VmState};

use crate::engine::{EngineState, ScriptError};
use crate::host::with_host;

/// Steps between two polls while all values are small. A step is an instruction of Lua, or an iteration of a loop in Rust.
const INTERVAL_MAX: usize = 100;
/// Fewest steps between two polls. With fewer, scripts with large tables would do little else than poll.
const INTERVAL_MIN: usize = 12;
/// Bytes that the steps between two polls may scan, if each scans the largest value.
const BYTES_PER_POLL: usize = 16 << 20;
/// Bytes that count as one step when they are copied or scanned.
const BYTES_PER_STEP: usize = 64;
/// Size of a value from which one step on it is a slow step, in bytes.
const SLOW_BYTES_MIN: usize = 2 << 20;
/// Instructions between two checks of the depth of the stack.
const INSTRUCTIONS_PER_LIMIT_CHECK: usize = 1000;
/// Most nested calls, tail calls included. From 2^30 on, mlua loops forever when it makes the traceback of an error.
const CALL_DEPTH_MAX: usize = 1_000_000_000;

thread_local! {
/// Instructions since the last check of limits.
static INSTRUCTIONS: Cell<usize> = const { Cell::new(0) };
    /// Steps charged since the last poll.
    static STEPS: Cell<usize> = const { Cell::new(0) };
    /// Steps between two polls.
    static INTERVAL: Cell<usize> = const { Cell::new(INTERVAL_MAX) };
    /// Size of Lua's heap at the last poll, in bytes.
    static HEAP_BYTES: Cell<usize> = const { Cell::new(0) };
    static HAS_EXCEEDED_LIMIT: Cell<bool> = const { Cell::new(false) };
    /// Why the script was stopped.
    static STOP: RefCell<Option<ScriptError>> = const { RefCell::new(None) };
}

/// Prepares for a new script.
pub(crate) fn reset(lua: &Lua) -> mlua::Result<()> {
    INSTRUCTIONS.set(0);
    STEPS.set(0);
    INTERVAL.set(INTERVAL_MAX);
    HEAP_BYTES.set(lua.used_memory());
    HAS_EXCEEDED_LIMIT.set(false);
    STOP.set(None);
    set_hook(lua)
}

/// Calls `wait`, during which this thread may run other scripts on other engines and stacks. A host calls this from [`Host::call`](crate::Host::call).
///
/// The thread has no host meanwhile, because the running call has taken it.
pub fn while_suspended<T>(wait: impl FnOnce() -> T) -> T {
    let counters = [&INSTRUCTIONS, &STEPS, &INTERVAL, &HEAP_BYTES].map(|it| (it, it.get()));
    let has_exceeded_limit = HAS_EXCEEDED_LIMIT.get();
    let stop = STOP.take();
    let result = wait();
    counters.into_iter().for_each(|(counter, value)| counter.set(value));
    HAS_EXCEEDED_LIMIT.set(has_exceeded_limit);
    STOP.set(stop);
    result
}

/// Sets the hook of the running coroutine. New coroutines inherit it.
fn set_hook(lua: &Lua) -> mlua::Result<()> {
    let triggers = HookTriggers::new().every_nth_instruction(INTERVAL.get() as u32);
    lua.set_global_hook(triggers, |lua, _| {
        poll(lua)?;
        INSTRUCTIONS.set(INSTRUCTIONS.get() + INTERVAL.get());
        if INSTRUCTIONS.get() >= INSTRUCTIONS_PER_LIMIT_CHECK {
            INSTRUCTIONS.set(0);
            check_limits(lua)?;
        }
        Ok(VmState::Continue)
    })
}

fn check_limits(lua: &Lua) -> mlua::Result<()> {
    match lua.inspect_stack(CALL_DEPTH_MAX, |_| ()) {
        Some(()) => Err(stop_at_limit(lua, "Too many tail calls in a row; use a loop")),
        None => Ok(()),
    }
}

/// Counts a step that copies or scans `bytes`, and [polls](poll) if that is due.
#[inline(never)] // Keeps the stack frames of recursive callers small.
pub(crate) fn charge(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    STEPS.set(STEPS.get() + 1 + bytes / BYTES_PER_STEP);
    if STEPS.get() < INTERVAL.get() {
        return Ok(());
    }
    expect_value(lua, bytes)?;
    poll(lua)
}

/// Counts `steps` small steps at once, and [polls](poll) if that is due.
pub(crate) fn charge_steps(lua: &Lua, steps: usize) -> mlua::Result<()> {
    charge(lua, steps.saturating_sub(1) * BYTES_PER_STEP)
}

/// Asks the host whether the script must stop. Fails if it must, or was stopped before. Also collects garbage if that is due.
#[inline(never)]
pub(crate) fn poll(lua: &Lua) -> mlua::Result<()> {
    check(lua, || with_host(|host| host.must_stop()))?;
    STEPS.set(0);
    // Lua does not report single allocations. The growth of the heap estimates the largest one since the last poll.
    expect_value(lua, lua.used_memory().saturating_sub(HEAP_BYTES.get()))?;
    if let Some(state) = lua.app_data_ref::<Rc<EngineState>>() {
        state.memory.collect_if_due(lua);
        state.memory.restore_limit_if_near(lua)?;
    }
    HEAP_BYTES.set(lua.used_memory());
    // Each coroutine has its own interval, and this one may still have a longer one.
    if INTERVAL.get() < INTERVAL_MAX { set_hook(lua) } else { Ok(()) }
}

/// Notes that the script may hold a value of `bytes` from now on. Fails if that is a slow step, and the host refuses it.
pub(crate) fn expect_value(lua: &Lua, bytes: usize) -> mlua::Result<()> {
    if bytes.saturating_mul(INTERVAL.get()) > BYTES_PER_POLL {
        INTERVAL.set((BYTES_PER_POLL / bytes).max(INTERVAL_MIN));
        set_hook(lua)?;
    }
    if bytes >= SLOW_BYTES_MIN { before_slow_step(lua) } else { Ok(()) }
}

/// Announces a slow step to the host. Fails if the script must stop.
pub(crate) fn before_slow_step(lua: &Lua) -> mlua::Result<()> {
    check(lua, || with_host(|host| host.before_slow_step()))
}

fn check(lua: &Lua, reason: impl FnOnce() -> Option<&'static str>) -> mlua::Result<()> {
    fail_if_stopped()?;
    reason().map_or(Ok(()), |reason| Err(stop(lua, reason)))
}

/// Stops the script, and returns the error to raise. The first reason stays.
fn stop(lua: &Lua, reason: &str) -> Error {
    if !is_stopped() {
        STOP.set(Some(ScriptError::here(lua, format!("ERR {reason}").into_bytes())));
    }
    Error::runtime("stopped")
}

/// Stops the script at a limit that Redis does not have, and returns the error to raise.
pub(crate) fn stop_at_limit(lua: &Lua, reason: &str) -> Error {
    note_limit();
    stop(lua, reason)
}

/// Notes that the script gets an error for a limit that Redis does not have. The host is told at the end of the run.
pub(crate) fn note_limit() {
    if !is_stopped() {
        HAS_EXCEEDED_LIMIT.set(true);
    }
}

pub(crate) fn has_exceeded_limit() -> bool {
    HAS_EXCEEDED_LIMIT.get()
}

pub(crate) fn is_stopped() -> bool {
    STOP.with_borrow(Option::is_some)
}

/// Raises the stop again, if there was one.
pub(crate) fn fail_if_stopped() -> mlua::Result<()> {
    if is_stopped() { Err(Error::runtime("stopped")) } else { Ok(()) }
}

/// Returns why the script was stopped, and lets Lua run again.
pub(crate) fn take_stop() -> Option<ScriptError> {
    STOP.take()
}
