//! CLIENT TRACKINGINFO
//!
//! The flags, the redirect and the prefixes of CLIENT TRACKING on this connection.

use super::OWN_FLAGS;
use crate::api::prelude::*;
use crate::api::tracking::{TrackingMode, shown_redirect};

pub(crate) const SPEC: Spec = Spec {
    name: "client|trackinginfo",
    summary: "Returns the state of client-side caching on the connection.",
    since: "6.2.0",
    group: Group::Connection,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: OWN_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let options = cx.session.tracking.as_deref();
    let is = |mode| options.is_some_and(|it| it.mode == mode);
    let mut flags = vec![
        ("off", options.is_none()),
        ("on", options.is_some()),
        ("bcast", is(TrackingMode::Broadcast)),
        ("optin", is(TrackingMode::OptIn)),
        ("caching-yes", is(TrackingMode::OptIn) && cx.session.has_caching_flag),
        ("optout", is(TrackingMode::OptOut)),
        ("caching-no", is(TrackingMode::OptOut) && cx.session.has_caching_flag),
        ("noloop", options.is_some_and(|it| it.no_loop)),
        ("broken_redirect", cx.server.is_redirect_broken(cx.session.id)),
    ];
    flags.retain(|(_, is_set)| *is_set);
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(flags.len());
    flags.iter().for_each(|(name, _)| reply.bulk(name.as_bytes()));
    reply.integer_field("redirect", shown_redirect(options));
    reply.bulk(b"prefixes");
    reply.array(options.map_or(0, |it| it.prefixes.len()));
    options.iter().flat_map(|it| &it.prefixes).for_each(|prefix| reply.bulk(prefix));
    Ok(())
}
