//! XGROUP subcommand [argument ...]
//!
//! Consumer groups of streams. Each subcommand has a file of its own.
//!
//! > XGROUP nosuch orders
//! (error) ERR unknown subcommand 'nosuch'. Try XGROUP HELP.

pub(crate) mod create;
pub(crate) mod createconsumer;
pub(crate) mod delconsumer;
pub(crate) mod destroy;
pub(crate) mod help;
pub(crate) mod setid;

use annulet_store::value::{Stream, StreamId, StreamView};

use super::{ids, replies};
use crate::api::container;
use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "xgroup",
    summary: "Has subcommands that manage consumer groups.",
    since: "5.0.0",
    group: Group::Stream,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// Returns the stream of a subcommand that needs one.
fn stream<'c>(cx: &'c mut Context<'_>, key: &[u8]) -> Result<StreamView<'c>, Error> {
    cx.view::<Stream>(key)?.ok_or_else(|| {
        Error::other(
            "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM \
             option to create an empty stream automatically.",
        )
    })
}

/// Refuses a group that the stream does not have.
fn check_group(cx: &mut Context<'_>, key: &[u8], group: &[u8]) -> Outcome {
    match stream(cx, key)?.group(group) {
        Some(_) => Ok(()),
        None => Err(replies::no_group_of_key(key, group)),
    }
}

/// The arguments of XGROUP CREATE and SETID after the group.
struct GroupPosition<'a> {
    id: &'a [u8],
    entries_read: Option<u64>,
    /// Whether a missing stream is created.
    is_made: bool,
}

impl<'a> GroupPosition<'a> {
    fn parse(args: Args<'a>, allows_mkstream: bool) -> Result<Self, Error> {
        let mut position = Self { id: args.at(4), entries_read: None, is_made: false };
        let mut options = args.iter().skip(5);
        while let Some(option) = options.next() {
            if allows_mkstream && option.eq_ignore_ascii_case(b"mkstream") {
                position.is_made = true;
                continue;
            }
            let value = options.next().filter(|_| option.eq_ignore_ascii_case(b"entriesread"));
            let value = value.ok_or_else(|| Error::subcommand_arguments(SPEC.name, args))?;
            position.entries_read = match parse_integer(value).ok_or(Error::NotAnInteger)? {
                -1 => None,
                number => Some(u64::try_from(number).map_err(|_| {
                    Error::other("ERR value for ENTRIESREAD must be positive or -1")
                })?),
            };
        }
        let len_max = if allows_mkstream { 8 } else { 7 };
        if args.len() > len_max {
            return Err(Error::subcommand_arguments(SPEC.name, args));
        }
        Ok(position)
    }

    /// Returns the id in a stream whose last one is `last`.
    fn id(&self, last: StreamId, parse: ids::IdParser) -> Result<StreamId, Error> {
        match self.id {
            b"$" => Ok(last),
            id => parse(id, 0),
        }
    }
}
