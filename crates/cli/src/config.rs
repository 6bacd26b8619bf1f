//! Loads the settings of a server: built-in defaults < file < environment < flags.
//!
//! Every source is a list of names and texts, which the server's [`SettingsTable`] parses one by one, so that an error
//! can name its source. The environment variable of the key `listen` of a DataNode is `ANNULET_DATANODE__LISTEN`.
//! The file is TOML. That of a DataNode may also be a `redis.conf`.

mod cluster;
mod datanode;
mod persistence;
mod redis_conf;
#[cfg(test)]
mod reference;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::path::Path;

use annulet_net::settings::SettingsTable;
use annulet_net::text_file::{self, TextKind};

pub(crate) use self::cluster::{
    BackupSettings, ClusterConfig, DEFAULT_PATH, FILE_NAME, Ports, check_hosts, check_names,
    local_ip, with_port,
};
pub(crate) use self::datanode::{DataNodeSettings, load_datanode};
pub(crate) use self::redis_conf::{has_no_effect, is_directive};
use crate::error::{CliError, CliResult};

/// The largest edit distance between an unknown key and the one that is suggested.
const SUGGESTION_DISTANCE_MAX: usize = 3;

/// Where a value comes from.
#[derive(Debug, Clone, Copy)]
enum ConfigSource<'a> {
    /// The file, or the line of a file, with this name.
    File(&'a str),
    /// The environment variables of the server with this name, in upper case.
    Environment(&'a str),
    Flags,
}

/// Returns the settings of a NameNode. `flags` has `None` for those that were not given.
///
/// # Errors
/// For an unreadable file, the first unknown key or invalid value. The text names the source, and never a value.
pub(crate) fn load_namenode(
    file: Option<&Path>,
    flags: &[(&str, Option<String>)],
) -> CliResult<annulet_namenode::Config> {
    load_namenode_from(file, &Vec::from_iter(std::env::vars()), flags).map_err(CliError::Usage)
}

fn load_namenode_from(
    file: Option<&Path>,
    variables: &[(String, String)],
    flags: &[(&str, Option<String>)],
) -> Result<annulet_namenode::Config, String> {
    let mut config = annulet_namenode::Config::default();
    if let Some(path) = file {
        let name = path.display().to_string();
        let content = read_file(path)?;
        if redis_conf::is_redis_format(path, &content) {
            return Err(format!(
                "{name} is not TOML; give a redis.conf to \"annulet datanode\" or \"annulet dev\", and not to the NameNode"
            ));
        }
        ConfigSource::File(&name).apply(&mut config, parse_toml(&name, &content)?)?;
    }
    apply_environment(&mut config, "NAMENODE", variables)?;
    ConfigSource::Flags.apply(&mut config, given_flags(flags))?;
    Ok(config)
}

/// Applies the variables of the `server` with this name in upper case.
fn apply_environment<C: SettingsTable>(
    config: &mut C,
    server: &str,
    variables: &[(String, String)],
) -> Result<(), String> {
    let environment = ConfigSource::Environment(server);
    let prefix = format!("ANNULET_{server}_");
    let mut values = Vec::new();
    for (name, value) in variables {
        let Some(rest) = name.strip_prefix(&prefix) else { continue };
        if let Some(key) = rest.strip_prefix('_') {
            values.push((key.to_ascii_lowercase(), value.clone()));
        } else if C::setting(rest).is_some() {
            // Other variables with one underscore are ignored: Kubernetes sets some for a service of the server's name.
            return Err(format!(
                "{name}: write it with two underscores: {}",
                environment.spell(rest)
            ));
        }
    }
    environment.apply(config, values)
}

fn given_flags(flags: &[(&str, Option<String>)]) -> Vec<(String, String)> {
    flags.iter().filter_map(|(key, value)| Some(((*key).to_owned(), value.clone()?))).collect()
}

fn read_file(path: &Path) -> Result<String, String> {
    text_file::read(path, TextKind::Settings)
        .map_err(|error| format!("cannot read the settings in {}: {error}", path.display()))
}

/// Returns the keys of the TOML file with this name, and their values as text.
fn parse_toml(name: &str, content: &str) -> Result<Vec<(String, String)>, String> {
    values_as_text(name, parse_table(name, content)?)
}

fn parse_table(name: &str, text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        // The error's own text would quote the line, which may contain a password.
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.matches('\n').count() + 1;
        let column = before.chars().rev().take_while(|&character| character != '\n').count() + 1;
        let reason = error.message().trim_end();
        format!("{name} is not TOML: line {line}, column {column}: {reason}")
    })
}

fn values_as_text(name: &str, table: toml::Table) -> Result<Vec<(String, String)>, String> {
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
        Err(ConfigSource::File(name).error(&key, reason))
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
        if annulet_namenode::Config::setting(key).is_some() {
            return self
                .error(key, "this is a setting of the NameNode; give it to \"annulet namenode\"");
        }
        if annulet_datanode::Config::setting(key).is_some() {
            return self
                .error(key, "this is a setting of the DataNodes; give it to \"annulet datanode\"");
        }
        let known: Vec<_> = C::settings().iter().map(|it| it.name().replace('-', "_")).collect();
        let typed = key.replace('-', "_");
        let advice = match known.iter().map(|name| (strsim::levenshtein(&typed, name), name)).min()
        {
            _ if matches!(key, "port" | "bind") => "use listen = \"HOST:PORT\"".to_owned(),
            _ if matches!(key, "dir" | "appendonly" | "save") => {
                format!("use {}", self.spell("data_dir"))
            }
            Some((distance, name)) if distance <= SUGGESTION_DISTANCE_MAX.min(name.len() - 1) => {
                let name = if key.contains('-') { name.replace('_', "-") } else { name.clone() };
                format!("did you mean {}?", self.spell(&name))
            }
            _ => "--help and docs/reference/settings.md list the settings".to_owned(),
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
            Self::File(name) => format!("{name}: {key}: {reason}"),
            Self::Environment(_) | Self::Flags => format!("{}: {reason}", self.spell(key)),
        }
    }
}
