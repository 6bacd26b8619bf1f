//! The command table, as commands see it.

use annulet_catalogue::is_subcommand;
use annulet_resp::{Args, Error, Reply};

use crate::api::context::Context;
use crate::api::spec::Spec;

/// Finds and runs commands for those that describe or call others: COMMAND, HELP, ACL CAT, EVAL and EXEC. The table is built
/// from the commands, so they get it through their context. [`CommandTable`](crate::CommandTable) implements it.
pub trait Dispatcher {
    /// Returns all commands and subcommands, sorted by name.
    fn specs(&self) -> &'static [&'static Spec];

    /// Returns the subcommands of a container such as CLIENT; empty for any other command.
    fn subcommands(&self, spec: &Spec) -> &'static [&'static Spec];

    /// Returns the command with this name in any case: `get`, or `client|list` for a subcommand.
    fn find(&self, name: &[u8]) -> Option<&'static Spec>;

    /// Returns the command of a request that only nodes send, if it has the right number of arguments.
    fn find_internal(&self, args: Args<'_>) -> Option<&'static Spec>;

    /// Returns the index of a command in [`specs`](Self::specs).
    fn number(&self, spec: &Spec) -> usize;

    /// Returns whether Redis has a command or subcommand with this lower-case name, and annulet does not.
    fn is_unsupported(&self, name: &str) -> bool;

    /// Returns the command of a request, or the error for an unknown name or a wrong number of arguments.
    fn resolve(&self, args: Args<'_>) -> Result<&'static Spec, Error>;

    /// Runs a command of a script or a transaction and writes its reply, which may be an error. It counts in the statistics if
    /// `is_recorded`.
    ///
    /// # Errors
    /// The reason why the script or the transaction has to be rolled back.
    fn call(
        &self,
        cx: &mut Context<'_>,
        spec: &Spec,
        args: Args<'_>,
        is_recorded: bool,
        reply: &mut Reply<'_>,
    ) -> Result<(), Error>;

    /// Returns every command that is not a subcommand.
    fn commands(&self) -> Vec<&'static Spec> {
        self.specs().iter().copied().filter(|spec| !is_subcommand(spec.name)).collect()
    }
}
