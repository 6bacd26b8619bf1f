//! SHUTDOWN \[NOSAVE | SAVE\] \[NOW\] \[FORCE\] \[ABORT\]
//!
//! Stops the process of this node as SIGTERM does: with a data directory it syncs its log, and without one it drains. The connection
//! closes without a reply. The options change nothing, except that SAVE needs a data directory.
//!
//! > SHUTDOWN ABORT
//! (error) ERR No shutdown in progress.
//! > SHUTDOWN SAVE NOSAVE
//! (error) ERR syntax error
//! > SHUTDOWN soon
//! (error) ERR syntax error

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "shutdown",
    summary: "Stops this node.",
    since: "1.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::ADMIN
        .and(Flags::NO_SCRIPT)
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::NO_MULTI)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::AFTER_EARLIER_REPLIES),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, _reply: &mut Reply<'_>) -> Outcome {
    let count = |option: &str| {
        args.iter().skip(1).filter(|word| word.eq_ignore_ascii_case(option.as_bytes())).count()
    };
    let [nosave, save, now, force, abort] = ["nosave", "save", "now", "force", "abort"].map(count);
    let others = nosave + save + now + force;
    if others + abort < args.len() - 1 || nosave > 0 && save > 0 || abort > 0 && others > 0 {
        return Err(Error::Syntax);
    }
    if abort > 0 {
        return Err(Error::other("ERR No shutdown in progress."));
    }
    if save > 0 {
        super::save::require_data_directory(cx)?;
    }
    cx.server.shutdown();
    cx.session.closing = true;
    Ok(())
}
