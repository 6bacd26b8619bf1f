//! COMMAND GETKEYSANDFLAGS command [argument ...]
//!
//! The keys among the arguments of a command, each with its flags.

use super::COMMAND_FLAGS;
use super::getkeys::InspectedCommand;
use super::info::write_names;
use crate::api::key_spec::KeySpec;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command|getkeysandflags",
    summary: "Returns the keys among the arguments of a command, with their flags.",
    since: "7.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: COMMAND_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let call = InspectedCommand::parse(cx.dispatcher, args)?;
    let keys = call.keys();
    reply.array(keys.len());
    for (index, key) in keys.enumerate() {
        reply.array(2);
        reply.bulk(key);
        write_names(KeySpec::access(call.spec, call.args.as_args(), index).key_names(), "", reply);
    }
    Ok(())
}
