//! ACL GETUSER username
//!
//! The flags, password hashes and permissions of a user, or null.
//!
//! > ACL GETUSER nobody
//! (nil)

use super::ACL_FLAGS;
use crate::api::acl::Selector;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "acl|getuser",
    summary: "Returns the flags, password hashes and permissions of a user.",
    since: "6.0.0",
    group: Group::Server,
    arity: Arity::Exactly(3),
    keys: Keys::None,
    flags: ACL_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let users = cx.server.users();
    let Some(user) = users.get(args.at(2)) else {
        reply.null();
        return Ok(());
    };
    reply.map(6);
    reply.bulk(b"flags");
    reply.set(user.flags().len());
    user.flags().iter().for_each(|flag| reply.bulk(flag.as_bytes()));
    reply.bulk(b"passwords");
    reply.array(user.password_hashes().len());
    user.password_hashes().iter().for_each(|hash| reply.bulk(hash.as_bytes()));
    write_fields(&user.root, reply);
    reply.bulk(b"selectors");
    reply.array(user.selectors.len());
    for selector in &user.selectors {
        reply.map(3);
        write_fields(selector, reply);
    }
    Ok(())
}

fn write_fields(selector: &Selector, reply: &mut Reply<'_>) {
    reply.bulk_field("commands", selector.command_rules().join(" "));
    reply.bulk_field("keys", selector.key_rules().join(" "));
    reply.bulk_field("channels", selector.channel_rules().join(" "));
}
