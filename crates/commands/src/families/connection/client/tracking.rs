//! CLIENT TRACKING ON | OFF [REDIRECT client-id] [BCAST] [PREFIX prefix ...] [OPTIN | OPTOUT] [NOLOOP]
//!
//! Starts or stops the invalidation messages for a client-side cache. They cover the keys of all nodes.
//!
//! > CLIENT TRACKING ON PREFIX user:
//! (error) ERR PREFIX option requires BCAST mode to be enabled
//! > CLIENT TRACKING ON BCAST PREFIX user:
//! OK
//! > CLIENT TRACKING OFF
//! OK

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{OWN_FLAGS, on_or_off};
use crate::api::prelude::*;
use crate::api::tracking::{TrackingMode, TrackingOptions};

pub(crate) const SPEC: Spec = Spec {
    name: "client|tracking",
    summary: "Starts or stops the invalidation messages for a client-side cache.",
    since: "6.0.0",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: OWN_FLAGS.and(Flags::AFTER_EARLIER_REPLIES).and(Flags::BEFORE_MULTI),
    run: Run::Node(NodeCommand::Tracking, run),
    extras: &Extras::NONE,
};

/// Most prefixes of one connection, and their total length in bytes. Every node stores them.
const PREFIXES_MAX: usize = 1024;
const PREFIX_BYTES_MAX: usize = 64 * 1024;

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let fail = |text: &str| Err(Error::Other(format!("ERR {text}")));
    let mut options = TrackingOptions::default();
    let mut prefixes = Vec::new();
    let mut is_broadcast = false;
    let mut is_opt_in = false;
    let mut is_opt_out = false;
    let mut words = args.iter().skip(3);
    while let Some(word) = words.next() {
        match word.to_ascii_lowercase().as_slice() {
            b"bcast" => is_broadcast = true,
            b"optin" => is_opt_in = true,
            b"optout" => is_opt_out = true,
            b"noloop" => options.no_loop = true,
            b"prefix" => prefixes.push(words.next().ok_or(Error::Syntax)?),
            b"redirect" => {
                let id = words.next().ok_or(Error::Syntax)?;
                if options.redirect.is_some() {
                    return fail("A client can only redirect to a single other client");
                }
                let id = parse_integer(id).ok_or(Error::NotAnInteger)?.cast_unsigned();
                if !cx.server.is_redirect_target(id) {
                    return fail("The client ID you want redirect to does not exist");
                }
                options.redirect = Some(id);
            }
            _ => return Err(Error::Syntax),
        }
    }
    if !on_or_off(args.at(2))? {
        (cx.session.tracking, cx.session.has_caching_flag) = (None, false);
        reply.ok();
        return Ok(());
    }

    let old = cx.session.tracking.as_deref();
    let cannot_switch = |what: &str| {
        fail(&format!(
            "You can't switch {what} before disabling tracking for this client, and then re-enabling it with a different mode."
        ))
    };
    if !is_broadcast && !prefixes.is_empty() {
        return fail("PREFIX option requires BCAST mode to be enabled");
    }
    if old.is_some_and(|old| (old.mode == TrackingMode::Broadcast) != is_broadcast) {
        return cannot_switch("BCAST mode on/off");
    }
    options.mode = match (is_broadcast, is_opt_in, is_opt_out, old.map(|old| old.mode)) {
        (true, false, false, _) => TrackingMode::Broadcast,
        (true, ..) => return fail("OPTIN and OPTOUT are not compatible with BCAST"),
        (_, true, true, _) => return fail("You can't specify both OPTIN mode and OPTOUT mode"),
        (_, true, _, Some(TrackingMode::OptOut)) | (_, _, true, Some(TrackingMode::OptIn)) => {
            return cannot_switch("OPTIN/OPTOUT mode");
        }
        (_, true, _, _) => TrackingMode::OptIn,
        (_, _, true, _) => TrackingMode::OptOut,
        _ => TrackingMode::Default,
    };
    options.prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
    check_prefixes(&options.prefixes, &prefixes)?;
    if is_broadcast && prefixes.is_empty() {
        prefixes.push(b"");
    }
    options.prefixes.extend(prefixes.into_iter().map(<[u8]>::to_vec));
    cx.session.tracking = Some(Arc::new(options));
    reply.ok();
    Ok(())
}

/// Checks that prefixes can be added to those that a connection has.
fn check_prefixes(existing: &BTreeSet<Vec<u8>>, added: &[&[u8]]) -> Outcome {
    let bytes: usize = existing.iter().map(Vec::len).chain(added.iter().map(|it| it.len())).sum();
    if existing.len() + added.len() > PREFIXES_MAX || bytes > PREFIX_BYTES_MAX {
        return Err(Error::Other(format!(
            "ERR a client tracks at most {PREFIXES_MAX} prefixes, of {PREFIX_BYTES_MAX} bytes together; use fewer and shorter ones"
        )));
    }
    for (index, prefix) in added.iter().enumerate() {
        let existing = existing.iter().map(|other| ("an existing", &other[..]));
        let later = added[index + 1..].iter().map(|other| ("another provided", *other));
        for (which, other) in existing.chain(later) {
            if prefix.starts_with(other) || other.starts_with(prefix) {
                return Err(Error::Other(format!(
                    "ERR Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.",
                    prefix.escape_ascii(),
                    other.escape_ascii()
                )));
            }
        }
    }
    Ok(())
}
