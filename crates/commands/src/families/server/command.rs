//! COMMAND
//!
//! The table of commands, one array per command as in `COMMAND INFO`. The subcommands have files of their own.

pub(crate) mod count;
pub(crate) mod docs;
pub(crate) mod getkeys;
pub(crate) mod getkeysandflags;
pub(crate) mod help;
pub(crate) mod info;
pub(crate) mod list;

use std::sync::OnceLock;

use annulet_resp::Version;
use bytes::BytesMut;

use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command",
    summary: "Describes every command.",
    since: "2.8.13",
    group: Group::Server,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: COMMAND_FLAGS.and(Flags::CONTAINER),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

const COMMAND_FLAGS: Flags = Flags::LOADING.and(Flags::STALE).and(Flags::CONNECTION);

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() > 1 {
        return container::run(cx, args, reply);
    }
    // Some clients ask for all commands on each new connection. The table never changes, so each version is encoded once.
    static ENCODED: [OnceLock<BytesMut>; 2] = [const { OnceLock::new() }; 2];
    let version = reply.version();
    reply.raw(ENCODED[usize::from(version == Version::Resp3)].get_or_init(|| {
        let mut out = BytesMut::new();
        let all = &mut Reply::new(&mut out, version);
        all.array(cx.dispatcher.commands().len());
        cx.dispatcher.commands().into_iter().for_each(|spec| info::write(cx.dispatcher, spec, all));
        out
    }));
    Ok(())
}
