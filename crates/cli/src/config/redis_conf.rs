//! Translates a configuration file of Redis or Valkey into the settings of a DataNode (docs/decisions/0093).
//!
//! No directive is dropped silently. It takes effect, or it is listed as having no effect, or it stops the start.

mod parse;
#[cfg(test)]
mod tests;
pub(super) mod unsupported;

use std::path::Path;

use annulet_commands::{CommandTable, Users};
use annulet_datanode::Config;
use annulet_net::settings::{SettingsTable, boolean, integer};
use annulet_net::tcp;
use annulet_net::tls::ClientAuth;

use self::parse::{Directive, ParsedFile};
use self::unsupported::{ENCODINGS, IGNORED, REFUSED};
use super::ConfigSource;
use super::datanode::DataNodeSettings;
use super::persistence::{RedisPersistence, has_save_points};

const REDIS_PORT: u16 = 6379;

/// Directives of Valkey, each with the name of the same setting in annulet.
const RENAMED: [(&str, &str); 3] = [
    ("availability-zone", "zone"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
];

/// Directives whose value is the path of a file.
const PATHS: [&str; 4] = ["aclfile", "tls-cert-file", "tls-key-file", "tls-ca-cert-file"];

/// Returns whether a file has Redis's format and is not TOML. The first setting decides, unless the name ends with `.toml`.
pub(super) fn is_redis_format(path: &Path, content: &[u8]) -> bool {
    let extension = path.extension().unwrap_or_default();
    let text = String::from_utf8_lossy(content);
    let mut lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let Some(line) = lines.find(|line| !line.is_empty() && !line.starts_with('#')) else {
        return extension == "conf";
    };
    let has_toml_key =
        line.split_once('=').is_some_and(|(key, _)| key.split_whitespace().count() == 1);
    extension != "toml" && !has_toml_key && !line.starts_with('[')
}

/// Returns whether the setting with this name exists only for tools that expect it.
pub(crate) fn has_no_effect(name: &str) -> bool {
    unsupported::advice(&[ENCODINGS], name).is_some()
}

/// The directives of a file that can be judged only after the environment and the flags have been applied.
pub(super) struct RedisConf {
    name: String,
    has_bind: bool,
    /// A directive that turns TLS on.
    tls_request: Option<Directive>,
    /// A directive that saves the keys when the server stops.
    save_on_stop: Option<Directive>,
    /// The values of `appendfsync` and `tls-auth-clients` in the file. Redis accepts them without a log and without TLS.
    fsync: String,
    tls_auth_clients: ClientAuth,
}

impl RedisConf {
    /// Applies the `content` of the file at `path` to `settings` and `persistence`. The caller must call [`Self::finish`] later.
    ///
    /// # Errors
    /// Names each directive that is unknown or invalid, or that cannot be ignored safely.
    pub(super) fn apply(
        path: &Path,
        content: &[u8],
        dir_flag: Option<&Path>,
        settings: &mut DataNodeSettings,
        persistence: &mut RedisPersistence,
    ) -> Result<Self, String> {
        let name = path.display().to_string();
        let mut file = ParsedFile::parse(path, content, dir_flag)?;
        settings.config.maxmemory_policy = "noeviction".to_owned();
        // An empty policy means that it is not set. `finish` then copies `maxmemory-policy`.
        settings.config.unsharded_maxmemory_policy.clear();

        let has_bind = last(&file, "bind").or(last(&file, "listen")).is_some();
        let tls_port = apply_address(&mut file, settings)?;
        if tls_port.is_some() {
            settings.config.tls_auth_clients = ClientAuth::Required;
        }
        read_persistence(&mut file, persistence, &mut settings.notes)?;
        apply_others(&name, &file, settings)?;
        if let (None, Some(_), Some(directive)) =
            (&tls_port, &settings.config.tls_cert_file, last(&file, "tls-cert-file"))
        {
            return Err(directive.error(
                "without tls-port, Redis serves clients in plaintext; add tls-port to use TLS, or remove the TLS files",
            ));
        }
        let mut with_word = |names: [&str; 2], word: &str| {
            let mut directives = names.into_iter().filter_map(|name| file.take(name));
            directives.find(|it| {
                it.arguments.join(" ").split(' ').any(|it| it.eq_ignore_ascii_case(word))
            })
        };
        Ok(Self {
            name,
            has_bind,
            tls_request: tls_port.or_else(|| with_word(["tls-replication", "tls-cluster"], "yes")),
            save_on_stop: with_word(["shutdown-on-sigterm", "shutdown-on-sigint"], "save"),
            fsync: settings.config.fsync.clone(),
            tls_auth_clients: settings.config.tls_auth_clients,
        })
    }

    /// Completes the settings, after all sources have been applied.
    ///
    /// # Errors
    /// If the file asks for TLS or for persistence, and the node would not have it.
    pub(super) fn finish(self, settings: &mut DataNodeSettings) -> Result<(), String> {
        let DataNodeSettings { config, notes, .. } = settings;
        let mut note = |text: &str| notes.push(format!("{}: {text}", self.name));
        let defaults = Config::default();
        if config.unsharded_maxmemory_policy.is_empty() {
            config.unsharded_maxmemory_policy = config.maxmemory_policy.clone();
            config.has_single_policy = true;
        }
        if config.tls_cert_file.is_none() {
            if let Some(directive) = self.tls_request {
                return Err(directive.error(
                    "TLS needs tls-port, tls-cert-file, tls-key-file and tls-ca-cert-file",
                ));
            }
            if self.tls_auth_clients != ClientAuth::No
                && config.tls_auth_clients == self.tls_auth_clients
            {
                config.tls_auth_clients = ClientAuth::No;
                note("no effect: tls-auth-clients. TLS is off, because `tls-port` is not set.");
            }
        }
        if config.data_dir.is_none() {
            if let Some(directive) = self.save_on_stop {
                return Err(directive.error(
                    "only a node with persistence can save its keys; add \"appendonly yes\"",
                ));
            }
            if self.fsync != defaults.fsync && config.fsync == self.fsync {
                config.fsync = defaults.fsync;
                note("no effect: appendfsync. Persistence is off.");
            }
            note(
                "keys are kept in memory only. To keep them on disk, set `dir` and `appendonly yes`.",
            );
        }
        if !self.has_bind && tcp::names_loopback(&config.listen) {
            note("`bind` is not set, so only clients on this machine can connect.");
        }
        if config.requirepass.is_some() && config.aclfile.is_some() {
            note("`requirepass` has no effect if `aclfile` has a line for the user `default`.");
        }
        if config.maxmemory == defaults.maxmemory {
            note(
                "`maxmemory` is not set, so keys may take 70 % of the memory. Redis would have no limit.",
            );
        }
        Ok(())
    }
}

/// Returns the last directive with this name, which is the one that counts.
fn last<'a>(file: &'a ParsedFile, name: &str) -> Option<&'a Directive> {
    file.directives.iter().rfind(|directive| directive.name == name)
}

/// Takes `bind`, `port` and `tls-port` from the file, and sets `listen`. Returns `tls-port` if it turns TLS on.
fn apply_address(
    file: &mut ParsedFile,
    settings: &mut DataNodeSettings,
) -> Result<Option<Directive>, String> {
    let [bind, port, tls_port] = ["bind", "port", "tls-port"].map(|name| file.take(name));
    let number = |directive: &Option<Directive>, default| {
        directive.as_ref().map_or(Ok(default), |it| it.parse(integer::<u16>(0..=u16::MAX.into())))
    };
    let plain_number = number(&port, REDIS_PORT)?;
    let tls_number = number(&tls_port, 0)?;
    let tls_port = tls_port.filter(|_| tls_number != 0);
    if let Some(listen) = last(file, "listen")
        && (bind.is_some() || port.is_some() && plain_number != 0)
    {
        return Err(listen.error("this setting replaces bind and port; remove those lines"));
    }
    match (&tls_port, &port, plain_number) {
        (None, Some(port), 0) => {
            return Err(port.error("0 turns TCP off, but annulet has no Unix socket; choose a port, and set requirepass"));
        }
        (Some(tls_port), _, 1..) => settings.notes.push(format!(
            "{}: no effect: port. A node has one client port, which is `tls-port`. With `tls-allow-plaintext yes` it accepts plaintext too.",
            tls_port.location
        )),
        _ => {}
    }
    let host = match bind {
        Some(bind) => {
            bind_host(&bind.arguments, &mut settings.notes).map_err(|it| bind.error(it))?
        }
        None => "127.0.0.1".to_owned(),
    };
    let number = if tls_port.is_some() { tls_number } else { plain_number };
    settings.config.listen = format!("{host}:{number}");
    Ok(tls_port)
}

/// Chooses the host of `listen` among the addresses of `bind`, and adds a note if that leaves some out.
///
/// It prefers an address that other machines reach. An address with a leading `-` may not exist, so it is the last choice.
pub(super) fn bind_host(words: &[String], notes: &mut Vec<String>) -> Result<String, &'static str> {
    let host = |word: &str| match word.trim_start_matches('-') {
        "*" => "0.0.0.0".to_owned(),
        "::*" => "[::]".to_owned(),
        ip if ip.contains(':') && !ip.starts_with('[') => format!("[{ip}]"),
        host => host.to_owned(),
    };
    let is_every_ipv6_address = |word: &str| {
        host(word)
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: std::net::Ipv6Addr| ip.is_unspecified())
    };
    let words: Vec<_> = words.iter().flat_map(|word| word.split_whitespace()).collect();
    let rank = |word: &&str| {
        let is_loopback = tcp::names_loopback(&format!("{}:1", host(word)));
        (word.starts_with('-'), is_loopback, is_every_ipv6_address(word))
    };
    let chosen = words.iter().copied().min_by_key(rank).ok_or("expected an address")?;
    if is_every_ipv6_address(chosen) {
        return Err(
            "annulet would listen on all IPv4 addresses too; if that is intended, set listen to [::]:PORT instead",
        );
    }
    if words.len() > 1 {
        notes.push(format!(
            "`bind` has several addresses, but a node listens on only one: {}. The address 0.0.0.0 covers all IPv4 addresses.",
            host(chosen)
        ));
    }
    Ok(host(chosen))
}

/// Takes the directives that turn persistence on or off from the file.
fn read_persistence(
    file: &mut ParsedFile,
    persistence: &mut RedisPersistence,
    notes: &mut Vec<String>,
) -> Result<(), String> {
    persistence.has_redis_conf = true;
    persistence.dir = file.dir.clone();
    persistence.appendonly = file.take("appendonly").map(|it| it.parse(boolean)).transpose()?;
    // Save points add up, and `save ""` removes the earlier ones. So the last line says whether there are any.
    if let Some(save) = file.take("save") {
        let is_on = has_save_points(&save.arguments).map_err(|reason| save.error(reason))?;
        persistence.save = Some(is_on);
        notes.extend(is_on.then(|| {
            format!("{}: the times of `save` have no effect. With persistence, a node logs every write.", save.location)
        }));
    }
    for (name, file_name) in [
        ("dbfilename", &mut persistence.rdb_file),
        ("appenddirname", &mut persistence.aof_directory),
        ("appendfilename", &mut persistence.aof_file),
    ] {
        if let Some(directive) = last(file, name) {
            directive.value()?.clone_into(file_name);
        }
    }
    Ok(())
}

/// Applies the remaining directives, and adds notes on those without effect. `name` is the name of the file.
fn apply_others(
    name: &str,
    file: &ParsedFile,
    settings: &mut DataNodeSettings,
) -> Result<(), String> {
    let mut errors = Vec::new();
    let mut ignored: Vec<(&str, Vec<&str>)> = Vec::new();
    for directive in &file.directives {
        match apply_directive(directive, file, settings) {
            Ok(None) => {}
            Ok(Some(advice)) => match ignored.iter_mut().find(|(other, _)| *other == advice) {
                Some((_, names)) if names.contains(&&*directive.name) => {}
                Some((_, names)) => names.push(&directive.name),
                None => ignored.push((advice, vec![&directive.name])),
            },
            Err(error) => errors.push(error),
        }
    }
    for (advice, names) in ignored {
        settings.notes.push(format!("{name}: no effect: {}. {advice}", names.join(", ")));
    }
    if errors.is_empty() { Ok(()) } else { Err(errors.join("\n")) }
}

/// Applies one directive. If it has no effect, returns what annulet does instead.
fn apply_directive(
    directive: &Directive,
    file: &ParsedFile,
    settings: &mut DataNodeSettings,
) -> Result<Option<&'static str>, String> {
    let renamed = RENAMED.iter().find(|(name, _)| *name == directive.name);
    let name = renamed.map_or(&*directive.name, |(_, ours)| ours);
    if name == "user" && repeats_requirepass(directive, file) {
        return Ok(None);
    }
    if let Some(advice) = unsupported::advice(REFUSED, name) {
        return match unsupported::is_harmless(directive) {
            true if name == "rename-command" => Ok(Some("annulet does not have that command.")),
            true => Ok(Some(advice)),
            false => Err(directive
                .error(&format!("this is not supported, and it is not safe to ignore. {advice}"))),
        };
    }
    if Config::setting(name).is_none() && !settings.is_for_namenode(name) {
        let unknown = || ConfigSource::File(&directive.location).unknown_key::<Config>(name);
        return unsupported::advice(IGNORED, name).map(Some).ok_or_else(unknown);
    }
    // In Redis an empty value unsets these settings. Our parsers cannot unset a value, so only the last line is looked at.
    let may_be_unset = PATHS.contains(&name) || matches!(name, "requirepass" | "zone");
    let directive = last(file, &directive.name).filter(|_| may_be_unset).unwrap_or(directive);
    if may_be_unset && directive.value()?.is_empty() {
        return Ok(None);
    }
    let value = match PATHS.contains(&name) {
        true => file.locate(directive.value()?).display().to_string(),
        false => directive.value()?.to_owned(),
    };
    settings.apply(ConfigSource::File(&directive.location), vec![(name.to_owned(), value)])?;
    Ok(unsupported::advice(&[ENCODINGS], name))
}

/// Returns whether a `user` line describes the user `default` as `requirepass` makes it. CONFIG REWRITE writes such a line.
fn repeats_requirepass(directive: &Directive, file: &ParsedFile) -> bool {
    let password = last(file, "requirepass").and_then(|it| it.value().ok());
    let expected = Users::new(password.filter(|it| !it.is_empty()).map(str::as_bytes));
    let line = format!("user {}", directive.arguments.join(" "));
    Users::parse_file(&CommandTable, line.as_bytes()).is_ok_and(|users| {
        users.iter().map(|user| user.describe()).eq([expected.default_user().describe()])
    })
}
