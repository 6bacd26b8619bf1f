//! COMMAND GETKEYSANDFLAGS command [argument ...]
//!
//! The keys among the arguments of a command, each with its flags.

use super::COMMAND_FLAGS;
use super::getkeys::InspectedCommand;
use super::info::write_names;
use crate::api::key_spec::KeySpec;
use crate::api::prelude::*;
use crate::api::value_condition::{set_compares_value, set_has_option};

pub(crate) const SPEC: Spec = Spec {
    name: "command|getkeysandflags",
    summary: "The keys among the arguments of a command, with their flags.",
    since: "7.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: COMMAND_FLAGS,
    run: Run::Session(run),
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let call = InspectedCommand::parse(cx.dispatcher, args)?;
    let keys = call.keys();
    reply.array(keys.len());
    for (index, key) in keys.enumerate() {
        reply.array(2);
        reply.bulk(key);
        write_names(flags(&call, index).key_names(), "", reply);
    }
    Ok(())
}

/// Returns the flags of the key with this index.
fn flags(call: &InspectedCommand, index: usize) -> Flags {
    let flags = call.spec.flags;
    if !flags.contains(Flags::VARIABLE) {
        return KeySpec::access(call.spec.keys, flags, index);
    }
    // SET, DELEX and BITFIELD: their options decide.
    let args = call.args.as_args();
    match call.spec.name {
        "set" if set_has_option(args, "get") => Flags::ACCESS.and(Flags::UPDATE),
        "set" if set_compares_value(args) => Flags::UPDATE,
        "set" => Flags::OVERWRITE.and(Flags::UPDATE),
        "delex" if args.len() > 2 => Flags::WRITE.and(Flags::DELETE),
        "delex" => Flags::KEYSPACE.and(Flags::DELETE),
        _ if call.has_option(2, b"set") || call.has_option(2, b"incrby") => {
            Flags::ACCESS.and(Flags::UPDATE)
        }
        _ => Flags::READ.and(Flags::ACCESS),
    }
}
