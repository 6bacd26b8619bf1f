//! One set of permissions: commands, key patterns and channel patterns.

use annulet_catalogue::is_subcommand;
use annulet_store::DATABASES;

use super::rule_error::RuleProblem;
use super::{DenialReason, is_separator};
use crate::api::key_spec::KeySpec;
use crate::api::prelude::*;
use crate::api::spec::{ChannelKind, PubSub};
use crate::util::glob::Glob;

/// The most rows that the command table may have.
pub(crate) const COMMANDS_MAX: usize = 640;

/// The categories of Redis 8 and of the modules that come with it or with Valkey, of which annulet has no command.
const UNSUPPORTED_CATEGORIES: [&str; 9] =
    ["array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk"];

/// The bits of the access to a key.
const READ: u8 = 1;
const WRITE: u8 = 2;

/// Permissions that together have to cover a request. The default value allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Selector {
    /// Whether `command_rules` follow `+@all`, or else `-@all`.
    starts_with_all_commands: bool,
    /// Rules such as `+get` and `-@write`, in lower case, without those that a later one has replaced.
    command_rules: Vec<String>,
    /// The result of the rules: a bit for each [number](Dispatcher::number) of a command.
    commands: [u64; COMMANDS_MAX / 64],
    first_args: Vec<AllowedFirstArg>,
    has_all_keys: bool,
    keys: Vec<KeyPattern>,
    has_all_channels: bool,
    channels: Vec<String>,
}

/// The result of a rule such as `+select|0`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct AllowedFirstArg {
    command: usize,
    argument: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct KeyPattern {
    pattern: String,
    /// [`READ`], [`WRITE`] or both.
    access: u8,
}

/// The first thing in a request that a selector does not allow. A greater one is closer to being allowed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Violation {
    pub(super) reason: DenialReason,
    /// The index of the argument.
    pub(super) position: usize,
}

impl Selector {
    /// Returns the selector `~* &* +@all`.
    pub(super) fn unrestricted() -> Self {
        Self {
            starts_with_all_commands: true,
            commands: [u64::MAX; _],
            has_all_keys: true,
            has_all_channels: true,
            ..Self::default()
        }
    }

    /// Applies one rule.
    pub(super) fn apply(&mut self, table: &dyn Dispatcher, rule: &str) -> Result<(), RuleProblem> {
        if rule.bytes().any(is_separator) {
            return Err(RuleProblem::Syntax);
        }
        let lower = rule.to_ascii_lowercase();
        match (lower.as_str(), rule.bytes().next()) {
            ("allkeys" | "~*" | "resetkeys", _) => {
                (self.has_all_keys, self.keys) = (lower != "resetkeys", Vec::new())
            }
            ("allchannels" | "&*" | "resetchannels", _) => {
                (self.has_all_channels, self.channels) = (lower != "resetchannels", Vec::new())
            }
            ("allcommands" | "+@all", _) => self.reset_commands(true),
            ("nocommands" | "-@all", _) => self.reset_commands(false),
            // Valkey limits users to databases. Here every user has all of them.
            ("alldbs", _) => {}
            ("resetdbs", _) => return Err(RuleProblem::SomeDatabases),
            _ if lower.starts_with("db=") => check_all_databases(&lower["db=".len()..])?,
            (_, Some(b'~' | b'%')) => self.add_key_pattern(rule)?,
            (_, Some(b'&')) => self.add_channel_pattern(&rule[1..])?,
            (_, Some(b'+' | b'-')) => self.add_command_rule(table, lower)?,
            _ => return Err(RuleProblem::Syntax),
        }
        Ok(())
    }

    fn reset_commands(&mut self, is_allowed: bool) {
        self.starts_with_all_commands = is_allowed;
        self.commands.fill(if is_allowed { u64::MAX } else { 0 });
        self.command_rules.clear();
        self.first_args.clear();
    }

    fn add_command_rule(
        &mut self,
        table: &dyn Dispatcher,
        rule: String,
    ) -> Result<(), RuleProblem> {
        let is_allowed = rule.starts_with('+');
        let name = &rule[1..];
        let mut specs = Vec::new();
        if let Some(category) = name.strip_prefix('@') {
            specs.extend(
                table.specs().iter().filter(|spec| spec.categories().any(|it| it == category)),
            );
            if rule == "-@blocking" {
                // Redis 8 and Valkey count WAIT and WAITAOF as blocking, and Redis 7.2 does not. The stricter reading applies.
                specs.extend(table.specs().iter().filter(|spec| {
                    matches!(spec.node_command(), Some(NodeCommand::Wait | NodeCommand::WaitAof))
                }));
            }
            if specs.is_empty() && !UNSUPPORTED_CATEGORIES.contains(&category) {
                return Err(RuleProblem::UnknownName);
            }
        } else if let Some(spec) = table.find(name.as_bytes()) {
            specs = [&[spec], table.subcommands(spec)].concat();
        } else if !table.is_unsupported(name) {
            let (command, argument) =
                name.rsplit_once('|').filter(|_| is_allowed).ok_or(RuleProblem::UnknownName)?;
            match table.find(command.as_bytes()).ok_or(RuleProblem::UnknownName)? {
                spec if is_subcommand(spec.name) => {
                    return Err(RuleProblem::FirstArgOfSubcommand);
                }
                _ if argument.is_empty() => return Err(RuleProblem::Syntax),
                spec if spec.flags.contains(Flags::CONTAINER) => {
                    return Err(RuleProblem::UnknownName);
                }
                spec => self.first_args.push(AllowedFirstArg {
                    command: table.number(spec),
                    argument: argument.to_owned(),
                }),
            }
        }
        for number in specs.into_iter().map(|spec| table.number(spec)) {
            self.commands[number / 64] &= !(1 << (number % 64));
            self.commands[number / 64] |= u64::from(is_allowed) << (number % 64);
            self.first_args.retain(|it| it.command != number);
        }
        let is_replaced = |old: &str| {
            old[1..].strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
        };
        self.command_rules.retain(|old| !is_replaced(old));
        self.command_rules.push(rule);
        Ok(())
    }

    fn add_key_pattern(&mut self, rule: &str) -> Result<(), RuleProblem> {
        if self.has_all_keys {
            return Err(RuleProblem::PatternAfterAllKeys);
        }
        let (prefix, pattern) = rule.split_once('~').unwrap_or((rule, ""));
        let access = prefix.bytes().skip(1).try_fold(0, |access, letter| match letter {
            b'R' | b'r' => Ok(access | READ),
            b'W' | b'w' => Ok(access | WRITE),
            _ => Err(RuleProblem::Syntax),
        });
        let access = match prefix {
            "" => READ | WRITE,
            "%" => return Err(RuleProblem::Syntax),
            _ => access?,
        };
        match self.keys.iter_mut().find(|it| it.pattern == pattern) {
            Some(known) => known.access |= access,
            None => self.keys.push(KeyPattern { pattern: checked_pattern(pattern)?, access }),
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, pattern: &str) -> Result<(), RuleProblem> {
        if self.has_all_channels {
            return Err(RuleProblem::PatternAfterAllChannels);
        }
        if !self.channels.iter().any(|it| it == pattern) {
            self.channels.push(checked_pattern(pattern)?);
        }
        Ok(())
    }

    /// Checks a request whose number of arguments is right.
    pub(super) fn check(
        &self,
        table: &dyn Dispatcher,
        spec: &Spec,
        args: Args<'_>,
    ) -> Result<(), Violation> {
        let deny = |reason, position| Err(Violation { reason, position });
        let number = table.number(spec);
        let is_first_arg = |it: &AllowedFirstArg| {
            it.command == number
                && args.get(1).is_some_and(|arg| arg.eq_ignore_ascii_case(it.argument.as_bytes()))
        };
        if self.commands[number / 64] >> (number % 64) & 1 == 0
            && !spec.flags.contains(Flags::NO_AUTH)
            && !self.first_args.iter().any(is_first_arg)
        {
            return deny(DenialReason::Command, 0);
        }
        if !self.has_all_keys {
            for (index, position) in spec.keys.positions(args).enumerate() {
                let needed = needed_access(KeySpec::access(spec, args, index));
                if !self.keys.iter().any(|it| {
                    it.access & needed == needed && matches(&it.pattern, args.at(position))
                }) {
                    return deny(DenialReason::Key, position);
                }
            }
            if let Some(violation) = reads_unnamed_keys(spec, args)
                && !self.keys.iter().any(|it| it.pattern == "*" && it.access & READ != 0)
            {
                return Err(violation);
            }
        }
        let (kind, mut positions) = match spec.run {
            Run::PubSub(PubSub::Subscribe(kind)) => (kind, 1..args.len()),
            Run::PubSub(PubSub::Publish(kind)) => (kind, 1..2),
            _ => return Ok(()),
        };
        positions
            .find(|&at| !self.allows_channel(kind, args.at(at)))
            .map_or(Ok(()), |at| deny(DenialReason::Channel, at))
    }

    /// Returns whether a channel is allowed. The pattern of a subscription has to equal an allowed one.
    pub(super) fn allows_channel(&self, kind: ChannelKind, channel: &[u8]) -> bool {
        self.has_all_channels
            || self.channels.iter().any(|pattern| match kind {
                ChannelKind::Pattern => pattern.as_bytes() == channel,
                ChannelKind::Named | ChannelKind::Sharded => matches(pattern, channel),
                ChannelKind::Monitor | ChannelKind::Tracking | ChannelKind::Redirect => false,
            })
    }

    /// Returns the rules that build this selector from an empty one.
    pub(super) fn rules(&self) -> Vec<String> {
        let reset = Vec::from_iter((!self.has_all_channels).then(|| "resetchannels".to_owned()));
        [self.key_rules(), reset, self.channel_rules(), self.command_rules()].concat()
    }

    pub(crate) fn command_rules(&self) -> Vec<String> {
        let first = if self.starts_with_all_commands { "+@all" } else { "-@all" };
        [&[first.to_owned()], &self.command_rules[..]].concat()
    }

    pub(crate) fn key_rules(&self) -> Vec<String> {
        // `%RW~*` is listed as `~*`, which no further pattern may follow.
        if self.has_all_keys
            || self.keys.iter().any(|it| it.pattern == "*" && it.access == READ | WRITE)
        {
            return vec!["~*".to_owned()];
        }
        let rule = |KeyPattern { pattern, access }: &KeyPattern| match *access {
            READ => format!("%R~{pattern}"),
            WRITE => format!("%W~{pattern}"),
            _ => format!("~{pattern}"),
        };
        self.keys.iter().map(rule).collect()
    }

    pub(crate) fn channel_rules(&self) -> Vec<String> {
        let all = self.has_all_channels.then(|| "&*".to_owned());
        all.into_iter().chain(self.channels.iter().map(|it| format!("&{it}"))).collect()
    }
}

/// Checks that the list of a rule such as `db=0,1` has all databases.
fn check_all_databases(list: &str) -> Result<(), RuleProblem> {
    let numbers: Result<Vec<u32>, _> = list.split(',').map(str::parse).collect();
    let numbers = numbers.map_err(|_| RuleProblem::Syntax)?;
    match (0..DATABASES).all(|db| numbers.contains(&db.into())) {
        true => Ok(()),
        false => Err(RuleProblem::SomeDatabases),
    }
}

fn checked_pattern(pattern: &str) -> Result<String, RuleProblem> {
    Glob::new(pattern.as_bytes())
        .map(|_| pattern.to_owned())
        .map_err(|_| RuleProblem::ComplexPattern)
}

fn matches(pattern: &str, text: &[u8]) -> bool {
    Glob::new(pattern.as_bytes()).is_ok_and(|glob| glob.matches(text))
}

/// Returns the access that a key with these flags needs. It is 0 for metadata such as a length, for which any pattern will do.
fn needed_access(flags: Flags) -> u8 {
    let writes =
        [Flags::INSERT, Flags::UPDATE, Flags::DELETE].into_iter().any(|it| flags.contains(it));
    (if flags.contains(Flags::ACCESS) { READ } else { 0 }) | (if writes { WRITE } else { 0 })
}

/// Returns the argument by which a request reads the values of keys that it does not name, if it has one.
fn reads_unnamed_keys(spec: &Spec, args: Args<'_>) -> Option<Violation> {
    if !matches!(spec.keys, Keys::Sort { .. }) {
        return spec
            .flags
            .contains(Flags::READS_UNNAMED_KEYS)
            .then_some(Violation { reason: DenialReason::Key, position: 1 });
    }
    let mut position = 2;
    while let Some(value) = args.get(position + 1) {
        let is = |option: &[u8]| args.at(position).eq_ignore_ascii_case(option);
        if is(b"get") || is(b"by") && value.contains(&b'*') {
            return Some(Violation { reason: DenialReason::SortOption, position });
        }
        // The arguments of LIMIT are numbers, so they need not be skipped.
        position += 1 + usize::from(is(b"by") || is(b"store"));
    }
    None
}
