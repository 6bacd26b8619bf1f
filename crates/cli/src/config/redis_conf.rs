//! Translates the configuration file and the flags of Redis or Valkey into the settings of a DataNode
//! (docs/internals/configuration.md#redisconf).
//!
//! No directive is dropped silently. It takes effect, or it is listed as having no effect, or it stops the start.

mod parse;
#[cfg(test)]
mod tests;
pub(super) mod unsupported;

use std::path::Path;

use annulet_commands::{CommandTable, Users};
use annulet_datanode::Config;
use annulet_net::settings::{SettingsTable, ValueError, boolean, integer};
use annulet_net::tcp;
use annulet_net::tls::ClientAuth;

use self::parse::{Directive, ParsedFile};
use self::unsupported::{ENCODINGS, IGNORED, REFUSED};
use super::ConfigSource;
use super::datanode::DataNodeSettings;
use super::persistence::{RedisPersistence, has_save_points};
use crate::args::NodeSettingsArgs;

const REDIS_PORT: u16 = 6379;

/// Directives of Valkey, each with the name of the same setting in annulet.
const RENAMED: [(&str, &str); 3] = [
    ("availability-zone", "zone"),
    ("commandlog-execution-slower-than", "slowlog-log-slower-than"),
    ("commandlog-slow-execution-max-len", "slowlog-max-len"),
];

/// Directives whose value is the path of a file.
const PATHS: [&str; 4] = ["aclfile", "tls-cert-file", "tls-key-file", "tls-ca-cert-file"];

/// The values of `loglevel`, each with the same level as `--log-level` names it.
const LOG_LEVELS: [(&str, &str); 5] = [
    ("debug", "debug"),
    ("verbose", "info"),
    ("notice", "info"),
    ("warning", "warn"),
    ("nothing", "off"),
];

/// Returns whether a file has Redis's format and is not TOML. The first setting decides, unless the name ends with `.toml`.
pub(super) fn is_redis_format(path: &Path, content: &str) -> bool {
    let extension = path.extension().unwrap_or_default();
    let mut lines = content.lines().map(str::trim);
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

/// Returns whether this is the name of a directive, other than those for the address and for persistence that `--help` lists.
pub(crate) fn is_directive(name: &str) -> bool {
    Config::setting(name).is_some()
        || matches!(name, "include" | "loglevel" | "tls-port")
        || RENAMED.iter().any(|(renamed, _)| *renamed == name)
        || unsupported::advice(REFUSED, name).or(unsupported::advice(IGNORED, name)).is_some()
}

/// Applies the directives of a file and of the flags, and keeps those that can be judged only after all sources have been applied.
#[derive(Default)]
pub(super) struct RedisConf {
    pub(super) persistence: RedisPersistence,
    /// The name of the `redis.conf`, if there is one.
    file_name: Option<String>,
    /// The name of a flag that only Redis has, other than `--port` and `--bind`.
    redis_flag: Option<String>,
    has_bind: bool,
    /// The directive `port 0`.
    closed_port: Option<Directive>,
    /// The directive `tls-port`, unless it is 0.
    tls_port: Option<Directive>,
    /// Another directive that turns TLS on.
    tls_request: Option<Directive>,
    /// The `tls-cert-file` of the file. Unlike the flag, it does not turn TLS on.
    certificate: Option<Directive>,
    /// The directive `tls-auth-clients`. A file may have it without TLS, as in Redis, but the flag needs TLS.
    tls_auth_clients: Option<Directive>,
    /// A directive that saves the keys when the server stops.
    save_on_stop: Option<Directive>,
    /// The directive `appendfsync`. Redis accepts it without a log.
    appendfsync: Option<Directive>,
}

impl RedisConf {
    /// Applies the `content` of the file at `path`.
    ///
    /// # Errors
    /// Names each directive that is unknown or invalid, or that cannot be ignored safely.
    pub(super) fn apply_file(
        &mut self,
        path: &Path,
        content: &str,
        dir_flag: Option<&Path>,
        settings: &mut DataNodeSettings,
    ) -> Result<(), String> {
        let name = path.display().to_string();
        let file = ParsedFile::parse(path, content, dir_flag)?;
        let certificate = last(&file, "tls-cert-file").cloned();
        settings.config.listen = format!("127.0.0.1:{REDIS_PORT}");
        self.apply(&name, file, settings)?;
        self.certificate = certificate.filter(|_| settings.config.tls_cert_file.is_some());
        self.persistence.has_redis_conf = true;
        self.file_name = Some(name);
        Ok(())
    }

    /// Applies the flags as further directives. `listed` has the names and values of the flags that the help lists.
    ///
    /// # Errors
    /// Names each flag that is invalid, or that cannot be ignored safely.
    pub(super) fn apply_flags(
        &mut self,
        args: &NodeSettingsArgs,
        listed: Vec<(String, String)>,
        settings: &mut DataNodeSettings,
    ) -> Result<(), String> {
        let persistence = listed.iter().map(|(name, _)| name.as_str());
        let persistence = persistence.filter(|name| matches!(*name, "appendonly" | "save"));
        let mut of_redis = (persistence.chain(args.dir.as_ref().map(|_| "dir")))
            .chain(args.redis_flags.iter().map(|(name, _)| name.as_str()));
        self.redis_flag = of_redis.next().map(str::to_owned);

        let listed = listed.into_iter().map(|(name, text)| (name, vec![text]));
        let dir = args.dir.as_deref().or(self.persistence.dir.as_deref());
        let mut flags = ParsedFile::of_flags(args.redis_flags.iter().cloned().chain(listed), dir)?;
        flags.dir = flags.dir.filter(|_| args.dir.is_none());
        self.persistence.dir = args.dir.clone().or(self.persistence.dir.take());
        self.apply("command line", flags, settings)
    }

    /// Applies the directives of the source with this name.
    fn apply(
        &mut self,
        name: &str,
        mut file: ParsedFile,
        settings: &mut DataNodeSettings,
    ) -> Result<(), String> {
        self.apply_address(&mut file, settings)?;
        read_persistence(&mut file, &mut self.persistence, &mut settings.notes)?;
        if let Some(directive) = file.take("loglevel") {
            settings.log_level = Some(directive.parse(log_level)?);
        }
        apply_others(name, &file, settings)?;
        let mut with_word = |names: [&str; 2], word: &str| {
            let mut directives = names.into_iter().filter_map(|name| file.take(name));
            directives.find(|it| {
                it.arguments.join(" ").split(' ').any(|it| it.eq_ignore_ascii_case(word))
            })
        };
        self.tls_request =
            with_word(["tls-replication", "tls-cluster"], "yes").or(self.tls_request.take());
        self.save_on_stop = with_word(["shutdown-on-sigterm", "shutdown-on-sigint"], "save")
            .or(self.save_on_stop.take());
        self.appendfsync = file.take("appendfsync").or(self.appendfsync.take());
        self.tls_auth_clients = file.take("tls-auth-clients").or(self.tls_auth_clients.take());
        Ok(())
    }

    /// Takes `bind`, `port` and `tls-port` from the directives. Each of them replaces its part of `listen`.
    fn apply_address(
        &mut self,
        file: &mut ParsedFile,
        settings: &mut DataNodeSettings,
    ) -> Result<(), String> {
        let [bind, port, tls_port] = ["bind", "port", "tls-port"].map(|name| file.take(name));
        let number = |directive: &Option<Directive>| {
            let number = directive.as_ref().map(|it| it.parse(integer::<u16>(0..=u16::MAX.into())));
            number.transpose().map(|number| number.filter(|it| *it != 0))
        };
        let plain_number = number(&port)?;
        let tls_number = number(&tls_port)?;
        let listen = last(file, "listen");
        if let Some(listen) = listen.filter(|_| bind.is_some() || plain_number.is_some()) {
            return Err(listen.error("this setting replaces bind and port; remove them"));
        }
        self.has_bind |= bind.is_some() || listen.is_some();
        if let Some(port) = port {
            self.closed_port = plain_number.is_none().then_some(port);
        }
        if let Some(tls_port) = tls_port {
            if tls_number.is_some() && self.closed_port.is_none() {
                settings.notes.push(tls_port.error(
                    "`port` has no effect, because a node has one client port. With `tls-allow-plaintext yes` it accepts plaintext too.",
                ));
            }
            self.tls_port = tls_number.map(|_| tls_port);
        }
        // The node reports an address without a port.
        let Some((host, number)) = settings.config.listen.rsplit_once(':') else { return Ok(()) };
        let host = match bind {
            Some(bind) => {
                bind_host(&bind.arguments, &mut settings.notes).map_err(|it| bind.error(it))?
            }
            None => host.to_owned(),
        };
        // A `port` in a flag does not move the TLS port of a file either.
        let plain_number = plain_number.filter(|_| self.tls_port.is_none());
        let number = tls_number.or(plain_number).map_or(number.to_owned(), |it| it.to_string());
        settings.config.listen = format!("{host}:{number}");
        Ok(())
    }

    /// Completes the settings, after all sources have been applied.
    ///
    /// # Errors
    /// If a directive asks for TLS or for persistence, and the node would not have it.
    pub(super) fn finish(&self, settings: &mut DataNodeSettings) -> Result<(), String> {
        let DataNodeSettings { config, notes, .. } = settings;
        self.finish_eviction(config, notes);
        self.finish_tls(config, notes)?;
        let defaults = Config::default();
        if config.data_dir.is_none() {
            if let Some(directive) = &self.save_on_stop {
                return Err(directive.error(
                    "only a node with persistence can save its keys; add \"appendonly yes\"",
                ));
            }
            if let Some(directive) = &self.appendfsync
                && config.fsync != defaults.fsync
                && directive.value()?.eq_ignore_ascii_case(&config.fsync)
            {
                config.fsync = defaults.fsync;
                notes.push(directive.error("this has no effect, because persistence is off."));
            }
        }
        let Some(name) = &self.file_name else { return Ok(()) };
        let mut note = |text: &str| notes.push(format!("{name}: {text}"));
        if config.data_dir.is_none() {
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

    /// Gives `maxmemory-policy` the scope that it has in Redis, and also Redis's default if the node was configured like a Redis.
    fn finish_eviction(&self, config: &mut Config, notes: &mut Vec<String>) {
        const UNSHARDED: &str = "unsharded-maxmemory-policy";
        let has_policy = config.explicit.contains("maxmemory-policy");
        if !has_policy && (self.file_name.is_some() || self.redis_flag.is_some()) {
            "noeviction".clone_into(&mut config.maxmemory_policy);
            notes.extend(self.redis_flag.iter().filter(|_| self.file_name.is_none()).map(|flag| {
                format!(
                    "--{flag} is a flag of Redis, so a full node refuses writes, as Redis does. For a cache, set --maxmemory-policy."
                )
            }));
        }
        if (has_policy || self.file_name.is_some()) && !config.explicit.contains(UNSHARDED) {
            config.unsharded_maxmemory_policy.clone_from(&config.maxmemory_policy);
            config.explicit.extend(has_policy.then(|| UNSHARDED.to_owned()));
            config.has_single_policy = true;
        }
    }

    /// Checks that TLS is on exactly if it would be in Redis, and applies Redis's default for client certificates.
    fn finish_tls(&self, config: &mut Config, notes: &mut Vec<String>) -> Result<(), String> {
        if self.tls_port.is_none() {
            if let Some(directive) = &self.closed_port {
                return Err(directive.error(
                    "0 turns TCP off, but annulet has no Unix socket; choose a port, and set requirepass",
                ));
            }
            if let Some(directive) = &self.certificate {
                return Err(directive.error(
                    "without tls-port, Redis serves clients in plaintext; add tls-port to use TLS, or remove the TLS files",
                ));
            }
        } else if !config.explicit.contains("tls-auth-clients") {
            config.tls_auth_clients = ClientAuth::Required;
        }
        if config.tls_cert_file.is_some() {
            return Ok(());
        }
        if let Some(directive) = self.tls_port.as_ref().or(self.tls_request.as_ref()) {
            return Err(directive
                .error("TLS needs tls-port, tls-cert-file, tls-key-file and tls-ca-cert-file"));
        }
        if let Some(directive) = &self.tls_auth_clients
            && matches!(directive.source(), ConfigSource::File(_))
            && config.tls_auth_clients != ClientAuth::No
        {
            config.tls_auth_clients = ClientAuth::No;
            notes.push(directive.error("this has no effect, because TLS is off."));
        }
        Ok(())
    }
}

/// Returns the last directive with this name, which is the one that counts.
fn last<'a>(file: &'a ParsedFile, name: &str) -> Option<&'a Directive> {
    file.directives.iter().rfind(|directive| directive.name == name)
}

fn log_level(text: &str) -> Result<&'static str, ValueError> {
    let level = LOG_LEVELS.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
    let names = || ValueError::NotOneOf(LOG_LEVELS.map(|(name, _)| name).join(", "));
    level.map(|(_, ours)| *ours).ok_or_else(names)
}

/// Chooses the host of `listen` among the addresses of `bind`, and adds a note if that leaves some out.
///
/// It prefers an address that other machines reach. An address with a leading `-` may not exist, so it is the last choice.
fn bind_host(words: &[String], notes: &mut Vec<String>) -> Result<String, &'static str> {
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
    persistence.dir = file.dir.clone().or(persistence.dir.take());
    let appendonly = file.take("appendonly").map(|it| it.parse(boolean)).transpose()?;
    persistence.appendonly = appendonly.or(persistence.appendonly);
    // Save points add up, and `save ""` removes the earlier ones. So the last line says whether there are any.
    if let Some(save) = file.take("save") {
        let is_on = has_save_points(&save.arguments).map_err(|reason| save.error(reason))?;
        persistence.save = Some(is_on);
        notes.extend(is_on.then(|| {
            save.error("the times have no effect. With persistence, a node logs every write.")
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

/// Applies the remaining directives, and adds notes on those without effect. `name` is the name of their source.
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
            true if name.ends_with("databases") => Ok(Some("There are always 16 databases.")),
            true => Ok(Some(advice)),
            false => Err(directive
                .error(&format!("this is not supported, and it is not safe to ignore. {advice}"))),
        };
    }
    if Config::setting(name).is_none() && !settings.is_for_namenode(name) {
        let unknown = || directive.source().unknown_key::<Config>(name);
        return unsupported::advice(IGNORED, name).map(Some).ok_or_else(unknown);
    }
    if directive.value()?.is_empty() && unset(&mut settings.config, name) {
        return Ok(None);
    }
    let value = match PATHS.contains(&name) {
        true => file.locate(directive.value()?).display().to_string(),
        false => directive.value()?.to_owned(),
    };
    settings.apply(directive.source(), vec![(name.to_owned(), value)])?;
    Ok(unsupported::advice(&[ENCODINGS], name))
}

/// Removes the value of a setting, if an empty value does that in Redis. Returns whether it has done so.
fn unset(config: &mut Config, name: &str) -> bool {
    match name {
        "requirepass" => config.requirepass = None,
        "zone" => config.zone = None,
        "aclfile" => config.aclfile = None,
        "tls-cert-file" => config.tls_cert_file = None,
        "tls-key-file" => config.tls_key_file = None,
        "tls-ca-cert-file" => config.tls_ca_cert_file = None,
        _ => return false,
    }
    true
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
