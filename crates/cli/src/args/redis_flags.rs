//! Reads the command line of `datanode` and `dev` as `redis-server` reads its own: each flag is a directive of a `redis.conf`.

use std::ffi::{OsStr, OsString};

use annulet_commands::split_line;
use clap::{CommandFactory, Parser};

use super::{Cli, Command, DatanodeArgs, DevArgs};
use crate::config::is_directive;

impl Cli {
    /// Parses a command line, whose first word is the program.
    ///
    /// # Errors
    /// For wrong usage, and for a request for help.
    pub(crate) fn from_words(
        words: impl IntoIterator<Item = impl Into<OsString>>,
    ) -> Result<Self, clap::Error> {
        let mut words: Vec<OsString> = words.into_iter().map(Into::into).collect();
        let definition = Self::command();
        let subcommand = (words.iter().enumerate().skip(1))
            .find_map(|(index, word)| Some((index, definition.find_subcommand(word)?)))
            .filter(|(_, command)| matches!(command.get_name(), "dev" | "datanode"));
        let Some((index, command)) = subcommand else { return Self::try_parse_from(words) };

        let mut redis_flags = Vec::new();
        let mut rest = words.split_off(index + 1).into_iter().peekable();
        while let Some(word) = rest.next() {
            let Some((name, mut values)) = word.to_str().and_then(split_flag) else {
                words.push(word);
                continue;
            };
            let is_value = |it: &OsString| it != "-h" && !it.as_encoded_bytes().starts_with(b"--");
            values.extend(std::iter::from_fn(|| rest.next_if(is_value)));
            let is_listed = command.get_arguments().any(|it| it.get_long() == Some(&name));
            if !is_listed && is_directive(&name) {
                let texts = values.iter().map(|it| it.to_string_lossy().into_owned());
                redis_flags.push((name, texts.collect()));
            } else if values.len() == 1 || matches!(&*name, "bind" | "save") {
                // After `=`, a value may begin with a hyphen.
                let mut flag = OsString::from(format!("--{name}="));
                flag.push(values.join(OsStr::new(" ")));
                words.push(flag);
            } else {
                words.push(format!("--{name}").into());
                words.extend(values);
            }
        }
        let mut cli = Self::try_parse_from(words)?;
        if let Command::Dev(DevArgs { node, .. }) | Command::Datanode(DatanodeArgs { node, .. }) =
            &mut cli.command
        {
            node.redis_flags = redis_flags;
        }
        Ok(cli)
    }
}

/// Returns the name of a flag, and the values in the same word, as in `--port=7001` or `"--save 60 1"`.
fn split_flag(word: &str) -> Option<(String, Vec<OsString>)> {
    let flag = word.strip_prefix("--")?;
    let (name, rest) = flag.split_at(flag.find(['=', ' ']).unwrap_or(flag.len()));
    let values = match rest.strip_prefix('=') {
        Some(value) => vec![value.into()],
        None => {
            let words = split_line(rest.as_bytes())?;
            words.iter().map(|it| String::from_utf8_lossy(it).into_owned().into()).collect()
        }
    };
    Some((name.to_ascii_lowercase().replace('_', "-"), values))
}
