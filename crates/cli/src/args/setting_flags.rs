//! Makes a flag of each setting of a server, and puts the common flags first in its help.

use std::marker::PhantomData;

use annulet_net::settings::{Setting, SettingsTable};
use clap::{Arg, ArgMatches, Args, FromArgMatches};

/// The heading of the flags that only `--help` shows.
const OTHER_SETTINGS: &str = "Other settings";

/// The arguments of a command that runs a server.
pub(crate) trait ServerArgs {
    /// The flags that the help shows first, in this order, each with the name of its value.
    const COMMON: &[(&str, &str)];

    /// Returns a flag for each setting. Of two flags with the same name, the first counts.
    fn flags() -> Vec<Arg>;
}

/// Returns a flag for each setting of `C`.
pub(super) fn flags_of<C: SettingsTable>() -> impl Iterator<Item = Arg> {
    let defaults = C::default();
    C::settings().iter().map(move |setting: &'static Setting<C>| {
        let help = match (setting.get)(&defaults) {
            default if default.is_empty() => setting.description.to_owned(),
            default => format!("{} [default: {default}]", setting.description),
        };
        Arg::new(setting.name())
            .long(setting.name())
            .aliases(setting.names[1..].iter().map(String::as_str))
            .value_name("VALUE")
            .allow_negative_numbers(true)
            .help(help)
    })
}

/// A flag for each setting of `S` that has none yet, as in `--maxmemory 2gb`. It must be the last field of its struct.
#[derive(Debug)]
pub(crate) struct SettingFlags<S> {
    /// The name and the text of each flag that is given.
    given: Vec<(String, String)>,
    server: PhantomData<S>,
}

impl<S> SettingFlags<S> {
    /// Returns the flags that are given, by the names of their settings.
    pub(crate) fn settings(&self) -> Vec<(&str, Option<String>)> {
        self.given.iter().map(|(name, text)| (name.as_str(), Some(text.clone()))).collect()
    }
}

impl<S: ServerArgs> Args for SettingFlags<S> {
    fn augment_args(mut command: clap::Command) -> clap::Command {
        for flag in S::flags() {
            if command.get_arguments().all(|other| other.get_long() != flag.get_long()) {
                command = command.arg(flag);
            }
        }
        let command = command.mut_args(|flag| {
            match S::COMMON.iter().position(|(name, _)| flag.get_long() == Some(name)) {
                Some(index) => flag.display_order(index).value_name(S::COMMON[index].1),
                None if flag.get_help_heading().is_some() => flag.hide_short_help(true),
                None => flag.help_heading(OTHER_SETTINGS).hide_short_help(true),
            }
        });
        command.after_help(
            "Every setting is also a flag. --help and docs/reference/settings.md list all of them.",
        )
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl<S: ServerArgs> FromArgMatches for SettingFlags<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let flags = S::flags();
        // The fields before this one have taken their flags out of `matches`.
        let ids = matches.ids().filter(|id| flags.iter().any(|flag| flag.get_id() == *id));
        let given = ids.filter_map(|id| {
            Some((id.to_string(), matches.try_get_one::<String>(id.as_str()).ok()??.clone()))
        });
        Ok(Self { given: given.collect(), server: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}
