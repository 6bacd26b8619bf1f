//! Commands that have subcommands: what runs them, and their HELP, made from the rows of the table.

use crate::api::prelude::*;

/// Runs the subcommand that the arguments name. Callers that go through [`Dispatcher::resolve`] never come here.
pub(crate) fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let spec = cx.dispatcher.resolve(args)?;
    match spec.run {
        Run::Session(run) | Run::Node(_, run) => run(cx, args, reply),
        Run::Keys(_)
        | Run::Blocking(_)
        | Run::Split { .. }
        | Run::Slots { .. }
        | Run::Scan
        | Run::Transaction(_)
        | Run::PubSub(_) => Err(Error::Other(format!("ERR '{}' needs its keys", spec.name))),
    }
}

/// The description of a HELP subcommand, without its name, summary and group.
pub(crate) const HELP: Spec = Spec {
    name: "help",
    summary: "Lists the subcommands.",
    since: "5.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::LOADING.and(Flags::STALE),
    run: Run::Session(|cx, args, reply| {
        help(cx.dispatcher, args.at(0), reply);
        Ok(())
    }),
    extras: &Extras::NONE,
};

/// Writes one line about the container with this name, and two about each of its subcommands.
pub(crate) fn help(table: &dyn Dispatcher, name: &[u8], reply: &mut Reply<'_>) {
    let Some(spec) = table.find(name) else { return reply.array(0) };
    let subcommands = table.subcommands(spec).iter().copied();
    reply.array(1 + 2 * subcommands.len());
    let name = spec.name.to_ascii_uppercase();
    reply.simple(&format!("{name} <subcommand> [<argument> ...]. Subcommands are:"));
    for subcommand in subcommands {
        reply.simple(&subcommand.subcommand_name().to_ascii_uppercase());
        reply.simple(&format!("    {}", subcommand.summary));
    }
}
