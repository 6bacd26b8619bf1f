//! COMMAND GETKEYS command [argument ...]
//!
//! The keys among the arguments of a command.
//!
//! > COMMAND GETKEYS MSET one 1 two 2
//! 1) "one"
//! 2) "two"
//! > COMMAND GETKEYS OBJECT ENCODING one
//! 1) "one"
//! > COMMAND GETKEYS PING
//! (error) ERR The command has no key arguments
//! > COMMAND GETKEYS GET
//! (error) ERR Invalid number of arguments specified for command

use annulet_resp::OwnedArgs;

use super::COMMAND_FLAGS;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "command|getkeys",
    summary: "Returns the keys among the arguments of a command.",
    since: "2.8.13",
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
    keys.for_each(|key| reply.bulk(key));
    Ok(())
}

/// A command among the arguments, from the third on.
pub(super) struct InspectedCommand {
    pub(super) spec: &'static Spec,
    pub(super) args: OwnedArgs,
}

/// Where the command begins.
const START: usize = 2;

impl InspectedCommand {
    /// Parses a command whose arguments are valid as far as its keys are concerned.
    pub(super) fn parse(table: &dyn Dispatcher, args: Args<'_>) -> Result<Self, Error> {
        let spec = Self::spec(table, args).ok_or(Error::InvalidCommand)?;
        if matches!(spec.keys, Keys::None | Keys::Channels { .. }) {
            return Err(Error::NoKeyArguments);
        }
        let args_len = args.len() - START;
        let enough = match spec.arity {
            Arity::Pairs(min) => args_len >= usize::from(min),
            Arity::Exactly(_) | Arity::AtLeast(_) => spec.arity.accepts(args_len),
        };
        if !enough {
            return Err(Error::InvalidArgumentCount);
        }
        let args: OwnedArgs = args.iter().skip(START).collect();
        let keys_len = spec.keys.positions(args.as_args()).len();
        if keys_len == 0 && !spec.flags.contains(Flags::NO_MANDATORY_KEYS) {
            return Err(Error::other("ERR Invalid arguments specified for command"));
        }
        Ok(Self { spec, args })
    }

    fn spec(table: &dyn Dispatcher, args: Args<'_>) -> Option<&'static Spec> {
        let spec = table.find(args.at(START)).filter(|_| !args.at(START).contains(&b'|'))?;
        match args.get(START + 1) {
            Some(word) if spec.flags.contains(Flags::CONTAINER) => {
                let mut subcommands = table.subcommands(spec).iter().copied();
                let is_named =
                    |spec: &&Spec| spec.subcommand_name().as_bytes().eq_ignore_ascii_case(word);
                subcommands.find(is_named)
            }
            _ => Some(spec),
        }
    }

    /// Returns the keys, in the order in which they were given.
    pub(super) fn keys(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let args = self.args.as_args();
        self.spec.keys.positions(args).map(move |position| args.at(position))
    }
}
