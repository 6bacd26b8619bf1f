//! ACL LOG [count | RESET]
//!
//! The latest refused requests and passwords of this node's clients, 10 by default.
//!
//! > ACL LOG RESET
//! OK

use super::ACL_FLAGS;
use crate::api::acl::{DenialContext, DenialReason};
use crate::api::prelude::*;
use crate::families::connection::client::list::write_line;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|log",
    summary: "Lists recently denied commands and failed logins.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 3 {
        return Err(Error::subcommand_arguments("acl", args));
    }
    let entries = &mut cx.server.acl_log().lock().entries;
    if args.get(2).is_some_and(|word| word.eq_ignore_ascii_case(b"reset")) {
        entries.clear();
        reply.ok();
        return Ok(());
    }
    let count = args.get(2).map_or(Some(10), parse_integer).ok_or(Error::NotAnInteger)?;
    let count = entries.len().min(count.max(0) as usize);
    reply.array(count);
    for entry in entries.iter().take(count) {
        let reason = match entry.denial.reason {
            DenialReason::Command => "command",
            DenialReason::Key | DenialReason::SortOption => "key",
            DenialReason::Channel => "channel",
            DenialReason::Auth => "auth",
        };
        let context = match entry.context {
            DenialContext::TopLevel => "toplevel",
            DenialContext::Transaction => "multi",
            DenialContext::Script => "lua",
        };
        let mut client = String::new();
        write_line(&mut client, &entry.client);
        reply.map(10);
        reply.integer_field("count", entry.count as i64);
        reply.bulk_field("reason", reason);
        reply.bulk_field("context", context);
        reply.bulk_field("object", &entry.denial.object);
        reply.bulk_field("username", &entry.user);
        reply.bulk(b"age-seconds");
        reply.double((cx.now_micros / 1000).saturating_sub(entry.updated_ms) as f64 / 1000.0);
        reply.bulk_field("client-info", client.trim_end());
        reply.integer_field("entry-id", entry.id as i64);
        reply.integer_field("timestamp-created", entry.created_ms as i64);
        reply.integer_field("timestamp-last-updated", entry.updated_ms as i64);
    }
    Ok(())
}
