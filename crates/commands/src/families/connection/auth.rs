//! AUTH [username] password
//!
//! Authenticates the connection. There is one user, `default`; if no password is configured, any is accepted.
//!
//! > AUTH default anything
//! OK
//! > AUTH somebody anything
//! (error) WRONGPASS invalid username-password pair or user is disabled.
//! > AUTH default too many
//! (error) ERR syntax error

use crate::api::prelude::*;

/// Number of wrong passwords after which each next request is delayed.
const QUICK_TRIES_MAX: u32 = 3;
/// Number of wrong passwords after which the connection is closed.
const TRIES_MAX: u32 = 8;

pub(crate) const SPEC: Spec = Spec {
    name: "auth",
    summary: "Authenticates the connection.",
    since: "1.0.0",
    group: Group::Connection,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::FAST
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_AUTH)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::CONNECTION)
        .and(Flags::ENDS_BATCH),
    run: Run::Session(run),
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match (args.get(1), args.get(2), args.len()) {
        (Some(password), None, 2) if cx.server.is_password(password).is_some() => {
            log_in(cx, b"default", password)?;
        }
        (Some(_), None, 2) => return Err(Error::AuthWithoutPassword),
        (Some(user), Some(password), 3) => log_in(cx, user, password)?,
        _ => return Err(Error::Syntax),
    }
    reply.ok();
    Ok(())
}

/// Authenticates the connection as `user`. If no password is configured, any is accepted.
pub(crate) fn log_in(cx: &mut SessionContext<'_>, user: &[u8], password: &[u8]) -> Outcome {
    if user != b"default" || cx.server.is_password(password) == Some(false) {
        if !cx.session.authenticated {
            count_wrong_password(cx);
        }
        return Err(Error::WrongPassword);
    }
    cx.session.authenticated = true;
    cx.session.wrong_passwords = 0;
    Ok(())
}

/// Counts a wrong password. To slow down guessing, each one beyond the first few delays the next request, and the
/// last one closes the connection.
fn count_wrong_password(cx: &mut SessionContext<'_>) {
    let session = &mut *cx.session;
    session.wrong_passwords += 1;
    session.slowed_down = session.wrong_passwords >= QUICK_TRIES_MAX;
    session.closing |= session.wrong_passwords >= TRIES_MAX;
}
