//! The interface between scripts and the server around them.

use annulet_resp::{Args, Reply};
use scoped_tls_hkt::scoped_thread_local;

/// How important a message of `redis.log` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// `redis.LOG_DEBUG`
    Debug,
    /// `redis.LOG_VERBOSE`
    Verbose,
    /// `redis.LOG_NOTICE`
    Notice,
    /// `redis.LOG_WARNING`
    Warning,
}

/// Runs the commands of a script, and says when the script has to end.
pub trait Host {
    /// Runs the command of `redis.call` or `redis.pcall` and writes exactly one reply, which may be an error.
    ///
    /// `reply` speaks the version that the script has chosen with `redis.setresp`, RESP2 at first. The caller checks
    /// that the command exists, its arity, and whether scripts may use it.
    ///
    /// [`must_stop`](Self::must_stop) is not called after every command, but it is always called after an error reply. So a host
    /// that wants to stop the script at once replies with an error.
    fn call(&mut self, args: Args<'_>, reply: &mut Reply<'_>);

    /// Returns why the script must end now, or `None` to let it run. Called after each command that failed, and as often as
    /// every dozen instructions of Lua: it should do no more than read a flag and a clock.
    ///
    /// The client is told `ERR`, this text, and the location in the script. A script cannot catch it.
    fn must_stop(&mut self) -> Option<&'static str> {
        None
    }

    /// Like [`must_stop`](Self::must_stop), but called before a step that cannot be interrupted and may take more than some 10 ms,
    /// such as copying a long string. A host whose thread must stay responsive stops the script here.
    fn before_slow_step(&mut self) -> Option<&'static str> {
        None
    }

    /// Returns whether [`before_slow_step`](Self::before_slow_step) will stop the script throughout this run. Lua then gets only a
    /// few megabytes, and needing more is a slow step. Otherwise `s = s .. s` makes a long string before the host hears of it.
    fn refuses_slow_steps(&self) -> bool {
        false
    }

    /// Reports that the script has failed at a limit that Redis does not have, such as that of Lua's memory or of the reply. Its
    /// author could not expect the failure, so the host should roll its writes back. Called at most once, at the end of the run.
    fn limit_exceeded(&mut self) {}

    /// Reports that the script has caught the error of a limit that Redis does not have, and has then succeeded. It may have skipped
    /// some of its writes, so the host should roll the others back. Called at most once, at the end of the run.
    fn limit_caught(&mut self) {}

    /// Reports that the engine begins to compile a library, or to run its top level, before a call. It does that once and keeps the
    /// result, so a host that stops slow scripts should allow more time for it.
    fn begin_load(&mut self) {}

    /// Reports the end of what [`begin_load`](Self::begin_load) has announced.
    fn end_load(&mut self, _has_succeeded: bool) {}

    /// Takes each error of the script's reply, also within arrays, without `-` and the location in the script.
    fn error_returned(&mut self, _line: &[u8]) {}

    /// Returns random bits, from which `math.random` starts. Asked at most once in a run, and only if the script draws a number.
    fn random_seed(&mut self) -> u64 {
        0
    }

    /// Takes a message of `redis.log`.
    fn log(&mut self, _level: LogLevel, _message: &[u8]) {}

    /// Returns whether the user may run the command, for `redis.acl_check_cmd`; `None` when there is no such command.
    fn may_run(&mut self, _args: Args<'_>) -> Option<bool> {
        Some(true)
    }
}

scoped_thread_local!(
    /// The host of the script that runs on this thread.
    pub(crate) static mut HOST: for<'a> &'a mut dyn Host
);

/// Calls `action` with the host of the running script. Returns the default if no script runs.
pub(crate) fn with_host<R: Default>(action: impl FnOnce(&mut dyn Host) -> R) -> R {
    if HOST.is_set() { HOST.with(|host| action(host)) } else { R::default() }
}
