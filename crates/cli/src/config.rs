//! Loads the settings of a server: built-in defaults < TOML file < environment < flags.
//!
//! Every source is a list of names and texts, which the server's [`SettingsTable`] parses one by one, so that an error
//! can name its source. The environment variable of the key `listen` of a DataNode is `ANNULET_DATANODE__LISTEN`.

#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;

use annulet_net::settings::SettingsTable;

use crate::error::{CliError, CliResult};

/// The largest edit distance between an unknown key and the one that is suggested.
const SUGGESTION_DISTANCE_MAX: usize = 3;

/// Where a value comes from.
#[derive(Debug, Clone, Copy)]
enum ConfigSource<'a> {
    File(&'a Path),
    /// The environment variables of the server with this name, in upper case.
    Environment(&'a str),
    Flags,
}

/// Returns the settings of the `server` with this name in upper case. `flags` has `None` for those that were not given.
///
/// # Errors
/// For an unreadable file, the first unknown key or invalid value. The text names the source, and never a value.
pub(crate) fn load<C: SettingsTable>(
    server: &str,
    file: Option<&Path>,
    flags: &[(&str, Option<String>)],
) -> CliResult<C> {
    load_from(server, file, std::env::vars(), flags).map_err(CliError::Usage)
}

fn load_from<C: SettingsTable>(
    server: &str,
    file: Option<&Path>,
    variables: impl Iterator<Item = (String, String)>,
    flags: &[(&str, Option<String>)],
) -> Result<C, String> {
    let mut config = C::default();
    if let Some(path) = file {
        ConfigSource::File(path).apply(&mut config, read_file(path)?)?;
    }
    let environment = ConfigSource::Environment(server);
    let prefix = format!("ANNULET_{server}_");
    let mut values = Vec::new();
    for (name, value) in variables {
        let Some(rest) = name.strip_prefix(&prefix) else { continue };
        if let Some(key) = rest.strip_prefix('_') {
            values.push((key.to_ascii_lowercase(), value));
        } else if C::setting(rest).is_some() {
            // Other variables with one underscore are ignored: Kubernetes sets some for a service of the server's name.
            return Err(format!(
                "{name}: write it with two underscores: {}",
                environment.spell(rest)
            ));
        }
    }
    environment.apply(&mut config, values)?;
    let flags = flags.iter().filter_map(|(key, value)| Some(((*key).to_owned(), value.clone()?)));
    ConfigSource::Flags.apply(&mut config, flags.collect())?;
    Ok(config)
}

/// Returns the keys of a TOML file, and their values as text.
fn read_file(path: &Path) -> Result<Vec<(String, String)>, String> {
    let text = std::fs::read_to_string(path)
        .map_err(|error| format!("cannot read the settings in {}: {error}", path.display()))?;
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| {
        // The error's own text would quote the line, which may contain a password.
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|&character| character != '\n').count() + 1;
        let reason = error.message().trim_end();
        format!("{} is not TOML: line {line}, column {column}: {reason}", path.display())
    })?;
    let as_text = |(key, value): (String, toml::Value)| {
        let reason = match value {
            toml::Value::String(text) => return Ok((key, text)),
            // `false` or `0x10` would become a password that was not meant.
            _ if matches!(
                &*key.replace('-', "_").to_ascii_lowercase(),
                "requirepass" | "dashboard_password" | "sentinel_password"
            ) =>
            {
                "a password is a text, in quotes"
            }
            toml::Value::Integer(_) | toml::Value::Boolean(_) => {
                return Ok((key, value.to_string()));
            }
            toml::Value::Table(_) => "there are no sections; write the settings without that line",
            _ => "expected a string, an integer or a boolean",
        };
        Err(ConfigSource::File(path).error(&key, reason))
    };
    table.into_iter().map(as_text).collect()
}

impl ConfigSource<'_> {
    /// Parses the keys and values of this source into `config`.
    fn apply<C: SettingsTable>(
        self,
        config: &mut C,
        values: Vec<(String, String)>,
    ) -> Result<(), String> {
        let mut seen = HashMap::new();
        for (key, text) in &values {
            let setting = C::setting(key).ok_or_else(|| self.unknown_key::<C>(key))?;
            if let Some(other) = seen.insert(setting.name(), self.spell(key)) {
                return Err(self.error(key, &format!("{other} is the same setting; remove one")));
            }
            (setting.set)(config, text).map_err(|error| self.error(key, &error.to_string()))?;
        }
        Ok(())
    }

    /// Returns the error for an unknown key, with a suggestion.
    fn unknown_key<C: SettingsTable>(self, key: &str) -> String {
        let known: Vec<_> = C::settings().iter().map(|it| it.name().replace('-', "_")).collect();
        let typed = key.replace('-', "_");
        let advice = match known.iter().map(|name| (strsim::levenshtein(&typed, name), name)).min()
        {
            _ if matches!(key, "port" | "bind") => "use listen = \"HOST:PORT\"".to_owned(),
            Some((distance, name)) if distance <= SUGGESTION_DISTANCE_MAX.min(name.len() - 1) => {
                format!("did you mean {}?", self.spell(name))
            }
            _ => format!("there are {}", known.join(", ")),
        };
        self.error(key, &format!("there is no such setting; {advice}"))
    }

    /// Returns `key` as this source writes it.
    fn spell(self, key: &str) -> String {
        match self {
            Self::File(_) => key.to_owned(),
            Self::Environment(server) => format!("ANNULET_{server}__{}", key.to_ascii_uppercase()),
            Self::Flags => format!("--{}", key.replace('_', "-")),
        }
    }

    fn error(self, key: &str, reason: &str) -> String {
        match self {
            Self::File(path) => format!("{}: {key}: {reason}", path.display()),
            Self::Environment(_) | Self::Flags => format!("{}: {reason}", self.spell(key)),
        }
    }
}
