//! AUTH [username] password
//!
//! Authenticates the connection as a user, by default as `default`. A user with `nopass` accepts any password.
//!
//! > AUTH default anything
//! OK
//! > AUTH somebody anything
//! (error) WRONGPASS invalid username-password pair or user is disabled.
//! > AUTH default too many
//! (error) ERR syntax error

use crate::api::acl::{DEFAULT_USER, Denial, DenialContext, DenialReason};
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
        .and(Flags::ENDS_BATCH)
        .and(Flags::BEFORE_MULTI)
        .and(Flags::SECRET_ARGUMENTS),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match args.len() {
        2 if cx.server.users().default_user().is_passwordless() => {
            return Err(Error::AuthWithoutPassword);
        }
        2 => log_in(cx, args.name(), DEFAULT_USER.as_bytes(), args.at(1))?,
        3 => log_in(cx, args.name(), args.at(1), args.at(2))?,
        _ => return Err(Error::Syntax),
    }
    reply.ok();
    Ok(())
}

/// Authenticates the connection as the user `name`. `command` is for the ACL log.
pub(crate) fn log_in(
    cx: &mut SessionContext<'_>,
    command: &[u8],
    name: &[u8],
    password: &[u8],
) -> Outcome {
    let Some(user) = cx.server.users().get(name).filter(|user| user.accepts(password)).cloned()
    else {
        let denial = Denial::new(DenialReason::Auth, command);
        let client = cx.session.snapshot(cx.now_micros);
        cx.server.acl_log().add(
            denial,
            DenialContext::TopLevel,
            name,
            client,
            cx.now_micros / 1000,
        );
        if !cx.session.authenticated || cx.session.user.is_restricted() {
            count_wrong_password(cx);
        }
        return Err(Error::WrongPassword);
    };
    cx.session.user = user;
    cx.session.authenticated = true;
    // A restricted user could otherwise guess the passwords of others, and log in as itself in between.
    if !cx.session.user.is_restricted() {
        cx.session.wrong_passwords = 0;
    }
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
