//! Settings of the two servers: built-in defaults < TOML file < environment < flags.
//!
//! Every source is a list of keys and values; each value is checked separately, so that an error can name its origin.
//! The environment variable of the key `listen` of a DataNode is `ANNULET_DATANODE__LISTEN`.

mod nearest;
mod size;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use nearest::nearest;

/// Prefix of all environment variables.
const VARIABLE_PREFIX: &str = "ANNULET_";

/// The origin of a value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Origin {
    /// A key of this file.
    File(PathBuf),
    /// An environment variable.
    Variable(String),
    /// The flag of the same name.
    Flag,
}

/// One value for one key.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Setting {
    pub(crate) key: String,
    pub(crate) value: Value,
    pub(crate) origin: Origin,
}

/// The error for a file or a value that cannot be used. Its text names the origin and what to do.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ConfigError {
    /// The file cannot be read.
    Unreadable { path: PathBuf, reason: String },
    /// The file is not TOML.
    NotToml { path: PathBuf, reason: String },
    /// No setting has this key.
    UnknownKey { at: String, nearest: Option<String>, known: Vec<String> },
    /// The value is not valid for this key.
    Invalid { at: String, reason: String },
}

/// Returns the settings of a server: `C::default()` with the values of `settings`, later ones over earlier ones.
///
/// # Errors
/// The first setting whose key is unknown or whose value is not valid.
pub(crate) fn merge<C>(settings: Vec<Setting>) -> Result<C, ConfigError>
where
    C: Default + Serialize + DeserializeOwned,
{
    let defaults = defaults::<C>();
    let mut merged = defaults.clone();
    for mut setting in settings {
        // Redis writes its names with hyphens.
        setting.key = setting.key.replace('-', "_");
        if let Some((_, name)) = ALIASES.iter().find(|(old, _)| *old == setting.key) {
            setting.key = (*name).to_owned();
        }
        if let Some(reason) = advice(&setting, &defaults) {
            return Err(ConfigError::Invalid { at: setting.place(), reason });
        }
        if setting.is_other_variable() {
            continue;
        }
        let Some(default) = defaults.get(&setting.key) else {
            let known: Vec<String> = defaults.keys().cloned().collect();
            let nearest = nearest(&setting.key, &known).map(|key| setting.origin.spell(key));
            return Err(ConfigError::UnknownKey { at: setting.place(), nearest, known });
        };
        let invalid = |reason: String| ConfigError::Invalid { at: setting.place(), reason };
        let value = typed(&setting, default).map_err(invalid)?;
        let mut trial = defaults.clone();
        trial.insert(setting.key.clone(), value.clone());
        serde_json::from_value::<C>(Value::Object(trial)).map_err(|error| {
            invalid(match default.is_number() {
                // The error itself would name a type of Rust.
                true => format!("{value} is not a whole number in the allowed range"),
                false => error.to_string(),
            })
        })?;
        merged.insert(setting.key, value);
    }
    serde_json::from_value(Value::Object(merged)).map_err(|error| ConfigError::Invalid {
        at: "the settings together".to_owned(),
        reason: error.to_string(),
    })
}

/// Other names that are accepted for settings, old ones and those of Redis, each with the setting's key.
const ALIASES: [(&str, &str); 3] = [
    ("memory_max", "maxmemory"),
    ("clients_max", "maxclients"),
    ("maxmemory_clients", "client_buffers_max"),
];

/// Numeric settings that take units such as `64mb`, although their keys do not say that they are bytes.
const SIZES: [&str; 2] = ["client_buffers_max", "move_rate_max"];

/// Returns advice for typical mistakes, such as settings of other servers.
fn advice(setting: &Setting, defaults: &Map<String, Value>) -> Option<String> {
    let key = setting.key.as_str();
    if setting.is_other_variable() {
        let name = setting.origin.spell(key);
        return defaults
            .contains_key(key)
            .then(|| format!("write it with two underscores: {name}"));
    }
    let advice = match key {
        _ if defaults.contains_key(key) => return None,
        "port" | "bind" => "there is no such setting; use listen = \"HOST:PORT\"",
        "datanode" | "namenode" if setting.value.is_object() => {
            "there are no sections; write the settings without that line"
        }
        _ => return None,
    };
    Some(advice.to_owned())
}

/// Reads the settings in a TOML file.
///
/// # Errors
/// When it cannot be read or is not TOML.
pub(crate) fn from_file(path: &Path) -> Result<Vec<Setting>, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|error| ConfigError::Unreadable {
        path: path.to_owned(),
        reason: error.to_string(),
    })?;
    let not_toml = |reason: String| ConfigError::NotToml { path: path.to_owned(), reason };
    let table: toml::Table =
        text.parse().map_err(|error| not_toml(place_and_message(&text, &error)))?;
    let setting = |(key, value): (String, toml::Value)| {
        let value = serde_json::to_value(value).map_err(|error| not_toml(error.to_string()))?;
        Ok(Setting { key, value, origin: Origin::File(path.to_owned()) })
    };
    table.into_iter().map(setting).collect()
}

/// Returns the position and the reason of a TOML error. The error's own text would quote the line, which may contain a
/// password.
fn place_and_message(text: &str, error: &toml::de::Error) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|&character| character != '\n').count() + 1;
    format!("line {line}, column {column}: {}", error.message())
}

/// Returns the settings in those `variables` that begin with `ANNULET_<SECTION>__`; the section is the server's name.
pub(crate) fn from_variables(
    section: &str,
    variables: impl Iterator<Item = (String, String)>,
) -> Vec<Setting> {
    let prefix = variable_prefix(section);
    let ours = variables.filter_map(|(name, value)| {
        // With one underscore it may be a mistake, or a variable of another program.
        let key =
            name.strip_prefix(&prefix).or_else(|| name.strip_prefix(&prefix[..prefix.len() - 1]));
        let key = key?.to_ascii_lowercase();
        Some(Setting { key, value: Value::String(value), origin: Origin::Variable(name) })
    });
    ours.collect()
}

/// Returns the setting of a flag, if it was given.
pub(crate) fn from_flag(key: &str, value: Option<impl Into<Value>>) -> Option<Setting> {
    value.map(|value| Setting { key: key.to_owned(), value: value.into(), origin: Origin::Flag })
}

fn variable_prefix(section: &str) -> String {
    format!("{VARIABLE_PREFIX}{}__", section.to_ascii_uppercase())
}

fn defaults<C: Default + Serialize>() -> Map<String, Value> {
    // A settings struct is always serialised as an object; for anything else every key is unknown.
    match serde_json::to_value(C::default()) {
        Ok(Value::Object(defaults)) => defaults,
        _ => Map::new(),
    }
}

/// Converts text from variables and flags to the type of the default, and sizes to numbers of bytes.
fn typed(setting: &Setting, default: &Value) -> Result<Value, String> {
    let Value::String(text) = &setting.value else {
        // A size may be a number or a text such as "2gb".
        let is_number_as_text = setting.value.is_number() && default.is_string();
        return Ok(match is_number_as_text {
            true => Value::String(setting.value.to_string()),
            false => setting.value.clone(),
        });
    };
    let key = setting.key.as_str();
    if key.ends_with("_bytes") || key.ends_with("_bytes_max") || SIZES.contains(&key) {
        return size::parse(text).map(Value::from);
    }
    if !(default.is_number() || default.is_boolean()) {
        return Ok(setting.value.clone());
    }
    match text.parse() {
        Ok(value @ (Value::Number(_) | Value::Bool(_))) => Ok(value),
        _ => Err(format!(
            "{text:?} is not {}",
            if default.is_number() { "a number" } else { "true or false" }
        )),
    }
}

impl Origin {
    /// Returns `key` as this source of settings writes it.
    fn spell(&self, key: &str) -> String {
        match self {
            Self::File(_) => key.to_owned(),
            Self::Variable(name) => {
                let section: Vec<&str> = name.splitn(3, '_').take(2).collect();
                format!("{}__{}", section.join("_"), key.to_ascii_uppercase())
            }
            Self::Flag => format!("--{}", key.replace('_', "-")),
        }
    }
}

impl Setting {
    /// Whether the setting is a variable with one underscore after the server's name, which may belong to another
    /// program.
    fn is_other_variable(&self) -> bool {
        matches!(&self.origin, Origin::Variable(name) if !name.contains("__"))
    }

    /// Returns the origin for an error: `config/datanode.toml: listen`.
    fn place(&self) -> String {
        match &self.origin {
            Origin::File(path) => format!("{}: {}", path.display(), self.key),
            Origin::Variable(name) => name.clone(),
            Origin::Flag => self.origin.spell(&self.key),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreadable { path, reason } => {
                write!(f, "cannot read the settings in {}: {reason}", path.display())
            }
            Self::NotToml { path, reason } => {
                write!(f, "{} is not TOML: {}", path.display(), reason.trim_end())
            }
            Self::UnknownKey { at, nearest: Some(nearest), .. } => {
                write!(f, "{at}: there is no such setting; did you mean {nearest}?")
            }
            Self::UnknownKey { at, nearest: None, known } => {
                write!(f, "{at}: there is no such setting; there are {}", known.join(", "))
            }
            Self::Invalid { at, reason } => write!(f, "{at}: {reason}"),
        }
    }
}
