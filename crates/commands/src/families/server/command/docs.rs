//! COMMAND DOCS [name ...]
//!
//! For each command what it does, since when, its chapter, and its subcommands. Names that are none are left out;
//! without names, every command.
//!
//! > COMMAND DOCS nosuch
//! (empty array)

use super::COMMAND_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command|docs",
    summary: "Returns the documentation of commands.",
    since: "7.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: COMMAND_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let specs: Vec<_> = match args.len() {
        2 => cx.dispatcher.commands(),
        _ => args.iter().skip(2).filter_map(|name| cx.dispatcher.find(name)).collect(),
    };
    reply.map(specs.len());
    specs.into_iter().for_each(|spec| write(cx.dispatcher, spec, reply));
    Ok(())
}

fn write(table: &dyn Dispatcher, spec: &'static Spec, reply: &mut Reply<'_>) {
    let subcommands = table.subcommands(spec).iter().copied();
    let subcommands_len = subcommands.len();

    reply.bulk(spec.name.as_bytes());
    reply.map(if subcommands_len == 0 { 3 } else { 4 });
    reply.bulk_field("summary", spec.summary);
    reply.bulk_field("since", spec.since);
    reply.bulk_field("group", spec.group.name());
    if subcommands_len > 0 {
        reply.bulk(b"subcommands");
        reply.map(subcommands_len);
        subcommands.for_each(|subcommand| write(table, subcommand, reply));
    }
}
