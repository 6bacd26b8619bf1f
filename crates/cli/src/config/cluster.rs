//! Loads `annulet.toml`, the file that `annulet init` writes and that is the same on all machines of a cluster.
//!
//! The file lists the hosts, and may have any setting of a DataNode or a NameNode, except for those that follow from the list.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};

use annulet_datanode::Config as DataNodeConfig;
use annulet_namenode::Config as NameNodeConfig;
use annulet_net::settings::SettingsTable;
use annulet_net::{tcp, text_file};
use serde::de::DeserializeOwned;

use super::{ConfigSource, parse_table, read_file, values_as_text};
use crate::error::{CliError, CliResult};

/// The name of the file.
pub(crate) const FILE_NAME: &str = "annulet.toml";
/// Where the commands look for the file.
pub(crate) const DEFAULT_PATH: &str = "/etc/annulet/annulet.toml";

/// The number of members of etcd.
const ETCD_MEMBERS: usize = 3;
/// The default of `backup_keep`.
const BACKUPS_KEPT: usize = 3;
/// The longest `backup_interval`, in seconds. It is less than a month, because `30M` means months.
const BACKUP_INTERVAL_S_MAX: u64 = 30 * 86_400;
/// The settings that `annulet server` derives from the hosts and the ports.
const DERIVED_SETTINGS: &str = "listen bind announce id namenode etcd etcd_ca_cert_file etcd_cert_file etcd_user etcd_password_file \
    kubernetes_store sentinel_listen dashboard_listen metrics_listen";

/// The content of the file. All paths are absolute.
#[derive(Debug, Clone)]
pub(crate) struct ClusterConfig {
    /// The path of the file itself.
    pub(crate) path: PathBuf,
    /// The IP address or DNS name of each machine: at least one.
    pub(crate) hosts: Vec<String>,
    /// The names that the certificate has besides the hosts.
    pub(crate) certificate_names: Vec<String>,
    pub(crate) ports: Ports,
    /// The directory that has a folder for each process of a machine.
    pub(crate) data_dir: PathBuf,
    pub(crate) secret_file: PathBuf,
    /// The private key by which the members of etcd recognize each other and their clients.
    pub(crate) etcd_key_file: PathBuf,
    /// `None` without `backup_interval`.
    pub(crate) backups: Option<BackupSettings>,
    /// The settings of the DataNodes as text, by their names with underscores.
    pub(crate) datanode_settings: BTreeMap<String, String>,
    /// The settings of the NameNodes as text, by their names with underscores.
    pub(crate) namenode_settings: BTreeMap<String, String>,
    /// The parsed `datanode_settings`.
    pub(crate) datanode: DataNodeConfig,
}

/// The settings of scheduled backups.
#[derive(Debug, Clone)]
pub(crate) struct BackupSettings {
    pub(crate) interval_s: u64,
    /// How many backups a machine keeps: at least one.
    pub(crate) keep: usize,
    /// `None` for the folder `backups` in the data directory.
    pub(crate) directory: Option<PathBuf>,
    /// The name and the password file of an ACL user.
    pub(crate) user: Option<(String, PathBuf)>,
}

/// The ports, which are the same on each machine. `None` stands for a port that is closed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    pub(crate) namenode: u16,
    /// The port on which `annulet server` tells its state.
    pub(crate) server: u16,
    pub(crate) etcd_client: u16,
    pub(crate) etcd_peer: u16,
    pub(crate) sentinel: Option<u16>,
    pub(crate) dashboard: Option<u16>,
    /// The DataNode's port for metrics. The NameNode has the port before it.
    pub(crate) metrics: Option<u16>,
}

impl ClusterConfig {
    /// Reads the file, and the file with the password.
    ///
    /// # Errors
    /// When a file cannot be read, or a setting is unknown or wrong. The text never has a password.
    pub(crate) fn load(path: &Path) -> CliResult<Self> {
        let content = read_file(path).map_err(|error| {
            CliError::Usage(format!("{error}; \"annulet init\" writes this file"))
        })?;
        Self::parse(path, &content).map_err(CliError::Usage)
    }

    /// Parses the content of the file at `path`.
    pub(crate) fn parse(path: &Path, content: &str) -> Result<Self, String> {
        let name = path.display().to_string();
        let source = ConfigSource::File(&name);
        let path = std::path::absolute(path).map_err(|error| format!("{name}: {error}"))?;
        let beside = |file: &str| path.with_file_name("").join(file);
        let normalize = |(key, value): (String, _)| (key.replace('-', "_"), value);
        let table = parse_table(&name, content)?.into_iter().map(normalize).collect();
        let mut file = OwnSettings { source, table };

        let hosts: Vec<String> = file.take("hosts")?.unwrap_or_default();
        check_hosts(&hosts).map_err(|reason| source.error("hosts", &reason))?;
        let mut take_path = |key, default: &str| -> Result<PathBuf, String> {
            Ok(beside(&file.take(key)?.unwrap_or_else(|| default.to_owned())))
        };
        let mut config = Self {
            path: path.clone(),
            hosts,
            data_dir: take_path("data_dir", "/var/lib/annulet")?,
            secret_file: take_path("secret_file", "secret")?,
            etcd_key_file: take_path("etcd_key_file", "etcd.key")?,
            certificate_names: file.take("certificate_names")?.unwrap_or_default(),
            ports: file.take_ports()?,
            backups: file.take_backups(beside)?,
            datanode_settings: BTreeMap::new(),
            namenode_settings: BTreeMap::new(),
            datanode: DataNodeConfig::default(),
        };
        let password_file: Option<String> = file.take("password_file")?;

        for (key, mut text) in values_as_text(&name, file.table)? {
            let key = key.to_ascii_lowercase();
            if DERIVED_SETTINGS.split(' ').any(|it| it == key) {
                let reason = "this follows from hosts, port, sentinel_port, dashboard_port and metrics_port; remove the line";
                return Err(source.error(&key, reason));
            }
            if key.ends_with("file") || key.ends_with("_dir") {
                text = beside(&text).display().to_string();
            }
            // Of the settings that both processes have, such as `maxclients`, the NameNode gets only these.
            let is_shared = key.starts_with("tls_") || matches!(&*key, "zone" | "host");
            let is_only_namenodes =
                DataNodeConfig::setting(&key).is_none() && NameNodeConfig::setting(&key).is_some();
            if is_shared || is_only_namenodes {
                config.namenode_settings.insert(key.clone(), text.clone());
            }
            if !is_only_namenodes {
                config.datanode_settings.insert(key, text);
            }
        }
        if let Some(file) = password_file {
            let file = beside(&file);
            let password = text_file::read_password(&file).map_err(|error| {
                source.error("password_file", &format!("cannot read {}: {error}", file.display()))
            })?;
            if config.datanode_settings.insert("requirepass".to_owned(), password).is_some() {
                return Err(source.error("requirepass", "password_file is set too; remove one"));
            }
        }
        source.apply(&mut config.datanode, Vec::from_iter(config.datanode_settings.clone()))?;
        source.apply(
            &mut NameNodeConfig::default(),
            Vec::from_iter(config.namenode_settings.clone()),
        )?;
        Ok(config)
    }

    /// Returns the password of clients.
    pub(crate) fn password(&self) -> Option<&str> {
        self.datanode_settings.get("requirepass").map(String::as_str)
    }

    /// Returns whether the NameNodes keep their state in etcd. With fewer hosts, a single NameNode keeps it in a file.
    pub(crate) fn uses_etcd(&self) -> bool {
        self.hosts.len() >= ETCD_MEMBERS
    }

    /// Returns the hosts that run a NameNode.
    pub(crate) fn namenode_hosts(&self) -> &[String] {
        &self.hosts[..if self.uses_etcd() { ETCD_MEMBERS } else { 1 }]
    }

    /// Returns the addresses of the NameNodes, with commas.
    pub(crate) fn namenode_addresses(&self) -> String {
        let addresses = self.namenode_hosts().iter().map(|it| with_port(it, self.ports.namenode));
        Vec::from_iter(addresses).join(",")
    }

    /// Returns the hosts that have an address of this machine. Blocks while it resolves names.
    pub(crate) fn local_hosts(&self) -> Vec<&str> {
        self.hosts.iter().map(String::as_str).filter(|host| local_ip(host).is_some()).collect()
    }
}

/// The file, from which the settings are taken that neither a DataNode nor a NameNode has in this form.
struct OwnSettings<'a> {
    source: ConfigSource<'a>,
    table: toml::Table,
}

impl OwnSettings<'_> {
    fn take<T: DeserializeOwned>(&mut self, key: &str) -> Result<Option<T>, String> {
        let value = self.table.remove(key).map(toml::Value::try_into).transpose();
        value.map_err(|error| self.source.error(key, error.message()))
    }

    /// `resolve` makes a path absolute.
    fn take_backups(
        &mut self,
        resolve: impl Fn(&str) -> PathBuf,
    ) -> Result<Option<BackupSettings>, String> {
        let source = self.source;
        let keep = self.take("backup_keep")?.map_or(BACKUPS_KEPT, NonZeroUsize::get);
        let directory = self.take::<String>("backup_dir")?.map(|it| resolve(&it));
        let user = match (self.take("backup_user")?, self.take::<String>("backup_password_file")?) {
            (Some(name), Some(file)) => Some((name, resolve(&file))),
            (None, None) => None,
            _ => {
                return Err(source.error("backup_user", "set backup_password_file too, or neither"));
            }
        };
        let interval = match self.table.remove("backup_interval") {
            Some(interval) => interval,
            None if directory.is_none() => return Ok(None),
            None => return Err(source.error("backup_dir", "backups also need backup_interval")),
        };
        let interval = interval.as_str().and_then(|it| humantime::parse_duration(it).ok());
        let is_valid = |seconds: &u64| (1..=BACKUP_INTERVAL_S_MAX).contains(seconds);
        let interval_s = interval.map(|it| it.as_secs()).filter(is_valid).ok_or_else(|| {
            source.error(
                "backup_interval",
                "expected a time of at most 30 days in quotes, such as \"30m\", \"6h\" or \"1d\"",
            )
        })?;
        Ok(Some(BackupSettings { interval_s, keep, directory, user }))
    }

    fn take_ports(&mut self) -> Result<Ports, String> {
        let client = self.take("port")?.unwrap_or(7001);
        if !(2..=65_000).contains(&client) {
            return Err(self.source.error("port", "expected a number from 2 to 65000"));
        }
        let mut optional = |key| self.take(key).map(|port| port.filter(|it: &u16| *it > 0));
        Ok(Ports {
            client,
            namenode: client - 1,
            server: client + 377,
            etcd_client: client + 378,
            etcd_peer: client + 379,
            sentinel: optional("sentinel_port")?,
            dashboard: optional("dashboard_port")?,
            metrics: optional("metrics_port")?,
        })
    }
}

/// Checks that the list has at least one valid host, and that its machines can reach each other.
pub(crate) fn check_hosts(hosts: &[String]) -> Result<(), String> {
    check_names(hosts)?;
    let (loopback, others): (Vec<_>, Vec<_>) =
        hosts.iter().partition(|it| tcp::names_loopback(&with_port(it, 1)));
    match (loopback.first(), others.first()) {
        (None, None) => Err("list at least one machine, as \"annulet init\" does".to_owned()),
        (Some(host), Some(other)) => Err(format!(
            "{other} cannot reach {host}; list that machine by its address on the network"
        )),
        (Some(_), None) | (None, Some(_)) => Ok(()),
    }
}

/// Checks that the list has only IP addresses and DNS names, each once.
pub(crate) fn check_names(hosts: &[String]) -> Result<(), String> {
    let canonical =
        |host: &str| host.parse::<IpAddr>().map_or(host.to_ascii_lowercase(), |ip| ip.to_string());
    let is_label = |label: &str| {
        !label.is_empty() && label.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-')
    };
    let is_numeric = |host: &str| host.bytes().all(|it| it.is_ascii_digit() || it == b'.');
    for (index, host) in hosts.iter().enumerate() {
        let is_valid = match host.parse::<IpAddr>() {
            Ok(ip) => !ip.is_unspecified(),
            Err(_) => host.split('.').all(is_label) && !is_numeric(host),
        };
        if !is_valid {
            return Err(format!(
                "{host:?} is not the IP address or the DNS name of a machine; write it without a port, as in 10.0.0.1"
            ));
        }
        if hosts[..index].iter().any(|it| canonical(it) == canonical(host)) {
            return Err(format!("{host} is listed twice; list each machine once"));
        }
    }
    Ok(())
}

/// Returns `host:port`, with brackets around an IPv6 address.
pub(crate) fn with_port(host: &str, port: u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{host}]:{port}"),
        Err(_) => format!("{host}:{port}"),
    }
}

/// Returns an IP address of `host` that belongs to this machine, an IPv4 address first. Blocks while it resolves a name.
pub(crate) fn local_ip(host: &str) -> Option<IpAddr> {
    let is_local = |ip: &IpAddr| tcp::reserve(&SocketAddr::new(*ip, 0).to_string()).is_ok();
    tcp::ip_addresses(host).into_iter().filter(is_local).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(content: &str) -> Result<ClusterConfig, String> {
        ClusterConfig::parse(Path::new("/etc/a/annulet.toml"), content)
    }

    #[test]
    fn each_setting_goes_to_the_process_that_has_it_and_paths_start_at_the_file() {
        let content =
            "hosts = ['a']\nreplicas = 1\nmaxclients = 5\ntls-key-file = 'k'\nspill_dir = '/s'";
        let config = parse(content).unwrap();
        let list = |settings: &BTreeMap<_, _>| {
            Vec::from_iter(settings.iter().map(|(key, text)| format!("{key}={text}"))).join(" ")
        };
        assert_eq!(list(&config.namenode_settings), "replicas=1 tls_key_file=/etc/a/k");
        assert_eq!(
            list(&config.datanode_settings),
            "maxclients=5 spill_dir=/s tls_key_file=/etc/a/k"
        );
        assert_eq!(config.secret_file, Path::new("/etc/a/secret"));
    }

    #[test]
    fn the_first_three_hosts_run_namenodes_and_fewer_hosts_have_one() {
        let namenodes = |hosts| parse(&format!("hosts = {hosts}")).unwrap().namenode_addresses();
        assert_eq!(namenodes("['a', 'b']"), "a:7000");
        assert_eq!(namenodes("['a', '::2', 'c', 'd']"), "a:7000,[::2]:7000,c:7000");
    }

    #[test]
    fn a_wrong_line_is_named_with_the_remedy() {
        for (content, expected) in [
            ("port = 7001", "hosts: list at least one machine"),
            ("hosts = ['a', 'A']", "A is listed twice"),
            ("hosts = ['fd00::1', 'fd00:0::1']", "is listed twice"),
            ("hosts = ['127.0.0.1', 'a']", "a cannot reach 127.0.0.1"),
            ("hosts = ['a:7001']", "write it without a port"),
            ("hosts = ['10.0.0']", "is not the IP address"),
            ("hosts = ['a']\nport = 65535", "port: expected a number from 2"),
            ("hosts = ['a']\nlisten = 'a:1'", "listen: this follows from hosts"),
            ("hosts = ['a']\nmaxmemroy = '1gb'", "did you mean maxmemory?"),
            ("hosts = ['a']\nreplicas = 99", "replicas: argument must be between"),
            ("hosts = ['a']\nbackup_interval = 6", "backup_interval: expected a time"),
            ("hosts = ['a']\nbackup_interval = '1M'", "backup_interval: expected a time"),
            ("hosts = ['a']\nbackup_dir = 'b'", "backups also need backup_interval"),
            ("hosts = ['a']\nbackup_interval = '1h'\nbackup_keep = 0", "backup_keep: invalid"),
            ("hosts = ['a']\npassword_file = 'p'", "cannot read /etc/a/p"),
        ] {
            let error = parse(content).expect_err(content);
            assert!(error.contains(expected), "{error}");
        }
    }
}
