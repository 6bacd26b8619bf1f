//! Which node can run a command.

use crate::commands::COMMANDS;
use crate::flags::Flags;
use crate::keys::{ArgList, Keys};
use crate::names::{NameIndex, buckets};

/// The facts by which a client routes a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommandRoute {
    /// In small letters; a subcommand is called `container|subcommand`.
    pub name: &'static str,
    /// Where the command's keys are.
    pub keys: Keys,
    /// Whether the command may change something, so that it must not run twice.
    pub writes: bool,
    /// Which node can run the command.
    pub route: Route,
    /// The command's tips for clients of Redis Cluster: `request_policy:all_shards`.
    pub tips: &'static [&'static str],
}

/// Which node can run a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route {
    /// The owner of the command's keys if they are in one slot, and otherwise any node on its client port.
    Owner,
    /// Any node can run the command.
    Anywhere,
    /// The command is about all keys, as DBSIZE. Any node can run it on its client port, where it covers the whole cluster.
    Whole,
    /// Any node, on a connection that may be kept waiting.
    Waiting,
    /// The node of this connection: the command reads or changes the connection itself.
    Connection,
}

/// Two keys, without flags: routing needs their positions only.
pub(crate) const TWO: Keys = Keys::Two(Flags::NONE, Flags::NONE);

/// Returns the facts about a command that may run twice.
pub(crate) const fn reads(
    name: &'static str,
    keys: Keys,
    route: Route,
    tips: &'static [&'static str],
) -> CommandRoute {
    CommandRoute { name, keys, writes: false, route, tips }
}

/// Returns the facts about a command that may change something.
pub(crate) const fn writes(
    name: &'static str,
    keys: Keys,
    route: Route,
    tips: &'static [&'static str],
) -> CommandRoute {
    CommandRoute { name, keys, writes: true, route, tips }
}

const NAMES: [&str; COMMANDS.len()] = {
    let mut names = [""; COMMANDS.len()];
    let mut row = 0;
    while row < names.len() {
        names[row] = COMMANDS[row].name;
        row += 1;
    }
    names
};

static INDEX: NameIndex<{ NAMES.len() }, { buckets(&NAMES) }> = NameIndex::new(NAMES);

/// Returns the facts about the command that a request names, or about the subcommand of a container such as `OBJECT`. `None`
/// for a command that neither Redis 7.2 nor annulet has.
pub fn find(words: impl ArgList) -> Option<&'static CommandRoute> {
    if words.count() == 0 {
        return None;
    }
    let row = INDEX.position(words.word(0))?;
    let subcommand = (words.count() > 1).then(|| INDEX.subcommand(row, words.word(1))).flatten();
    Some(&COMMANDS[subcommand.unwrap_or(row)])
}

/// Returns the facts about the command with this name in any case: `get`, or `client|list` for a subcommand.
pub fn find_name(name: &str) -> Option<&'static CommandRoute> {
    INDEX.find(name.as_bytes()).map(|row| &COMMANDS[row])
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;

    fn found(line: &str) -> Option<&'static str> {
        find(OwnedArgs::from_iter(line.split(' ')).as_args()).map(|command| command.name)
    }

    #[test]
    fn every_command_is_found_by_its_name() {
        for command in COMMANDS {
            assert_eq!(find_name(command.name), Some(command));
        }
    }

    #[test]
    fn commands_and_subcommands_are_found_by_their_names_in_any_case() {
        assert_eq!(found("GET k"), Some("get"));
        assert_eq!(found("eval_RO script 0"), Some("eval_ro"));
        assert_eq!(found("OBJECT Encoding k"), Some("object|encoding"));
        assert_eq!(found("OBJECT nosuch k"), Some("object"));
        assert_eq!(found("OBJECT"), Some("object"));
        assert_eq!(found("NOBODY.KNOWS k"), None);
    }
}
