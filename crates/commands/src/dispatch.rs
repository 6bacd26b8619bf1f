//! From a request to the command that runs it.
//!
//! The [`table`] is built from all families at compile time and never changes, so any thread reads it without a lock. The DataNode
//! resolves each request in it, locks the slots and runs the command. A script or a transaction holds its slots already, and runs
//! its commands through [`call`].

pub(crate) mod call;
mod cross_slot;
mod fetch;
mod partial_values;
pub(crate) mod table;
mod whole_database;

use annulet_resp::{Args, Error, Reply};

use crate::api::context::Context;
use crate::api::dispatcher::Dispatcher;
use crate::api::spec::Spec;

/// The [`Dispatcher`] for all commands of this crate.
#[derive(Clone, Copy, Debug)]
pub struct CommandTable;

impl Dispatcher for CommandTable {
    fn specs(&self) -> &'static [&'static Spec] {
        table::TABLE
    }

    fn subcommands(&self, spec: &Spec) -> &'static [&'static Spec] {
        table::subcommands(spec)
    }

    fn find(&self, name: &[u8]) -> Option<&'static Spec> {
        table::find(name)
    }

    #[inline]
    fn find_internal(&self, args: Args<'_>) -> Option<&'static Spec> {
        table::find_internal(args.name()).filter(|it| it.arity.accepts(args.len()))
    }

    fn number(&self, spec: &Spec) -> usize {
        table::number(spec)
    }

    fn is_unsupported(&self, name: &str) -> bool {
        table::is_unsupported(name)
    }

    fn resolve(&self, args: Args<'_>) -> Result<&'static Spec, Error> {
        table::resolve(args)
    }

    fn call(
        &self,
        cx: &mut Context<'_>,
        spec: &Spec,
        args: Args<'_>,
        is_recorded: bool,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error> {
        call::call(cx, spec, args, is_recorded, reply)
    }
}
