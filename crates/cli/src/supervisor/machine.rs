//! This machine's part in the cluster: its address, its directories, and the commands of its DataNode and its NameNode.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulet_net::secret::Secret;
use annulet_net::tls::{TlsConfigError, TlsContext};
use annulet_net::{clock, tcp};

use super::backups::BackupSchedule;
use super::child::ChildCommand;
use crate::args::MachineArgs;
use crate::config::{BackupSettings, ClusterConfig, local_ip, with_port};
use crate::error::{CliError, CliResult};

/// The memory that the DataNode leaves to etcd, in bytes.
const ETCD_MEMORY_BYTES: u64 = 192 << 20;
/// The disk space that the DataNode leaves to etcd, in bytes. etcd's log grows from two files of 64 MB to seven.
const ETCD_DISK_BYTES: u64 = 384 << 20;
/// The memory that the DataNode leaves to the NameNode, in bytes.
const NAMENODE_MEMORY_BYTES: u64 = 64 << 20;
/// How long a start waits for ports that are in use, in milliseconds. The children of a killed server keep theirs until they have ended.
const PORT_WAIT_MS: u64 = 3000;
/// The beginning of the name of a directory with the data of an abandoned etcd. Its id follows.
const ABANDONED_ETCD_PREFIX: &str = "etcd-abandoned-";
/// The settings of the DataNode whose defaults differ from those of `annulet datanode`.
const DATANODE_DEFAULTS: [(&str, &str); 2] = [
    // A command waits through a takeover, even if etcd needs several rounds to elect its leader.
    ("forward_timeout_ms", "15000"),
    // Equal to the leader's lease, so the DataNode looks for a new leader as soon as one can exist.
    ("namenode_timeout_ms", "2000"),
];

/// One of the hosts of a cluster, on which this process runs.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) cluster: ClusterConfig,
    /// This machine's entry in the list of hosts.
    pub(crate) host: String,
    /// The address on which its processes listen.
    listen_ip: IpAddr,
    pub(crate) secret: Secret,
    /// The path of this program.
    pub(crate) annulet: PathBuf,
}

impl Machine {
    /// Reads the configuration and the secret, and finds this machine among the hosts. Blocks while it resolves names.
    ///
    /// # Errors
    /// When a file cannot be used, or not exactly one host is this machine.
    pub(crate) fn load(args: &MachineArgs) -> CliResult<Self> {
        let mut cluster = ClusterConfig::load(&args.config)?;
        if let Some(data_dir) = &args.data_dir {
            cluster.data_dir.clone_from(data_dir);
        }
        let host = own_host(&cluster, args)?;
        let secret = Secret::from_file(&cluster.secret_file).map_err(|error| {
            CliError::Usage(format!("{error}; copy the whole directory of \"annulet init\""))
        })?;
        let annulet = std::env::current_exe()
            .map_err(|error| CliError::Failed(format!("cannot find this program: {error}")))?;
        Ok(Self { listen_ip: listen_ip(&host, &cluster.hosts), cluster, host, secret, annulet })
    }

    /// Returns whether this machine runs a NameNode.
    pub(crate) fn runs_namenode(&self) -> bool {
        self.cluster.namenode_hosts().contains(&self.host)
    }

    /// Returns whether this machine runs a member of etcd.
    pub(crate) fn runs_etcd(&self) -> bool {
        self.runs_namenode() && self.cluster.uses_etcd()
    }

    /// Returns the address on which this machine listens with a port.
    pub(crate) fn listen(&self, port: u16) -> String {
        SocketAddr::new(self.listen_ip, port).to_string()
    }

    /// Returns the address at which the processes of this machine reach one of its ports.
    pub(crate) fn local_address(&self, port: u16) -> String {
        SocketAddr::new(self.local_ip(), port).to_string()
    }

    /// Returns the IP address at which the processes of this machine reach each other.
    pub(crate) fn local_ip(&self) -> IpAddr {
        match self.listen_ip {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
            ip => ip,
        }
    }

    /// Returns a path in this machine's data directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.cluster.data_dir.join(name)
    }

    /// Returns the file whose existence asks the running `annulet server` to begin a new etcd.
    pub(crate) fn recovery_request(&self) -> PathBuf {
        self.path("recover")
    }

    /// Returns whether the NameNode has its state in a file, as in a cluster of fewer than three machines.
    pub(crate) fn has_namenode_file(&self) -> bool {
        self.path("namenode/namenode.redb").exists()
    }

    /// Returns whether etcd has started here as a member. It creates its write-ahead log only when it has joined. A directory that
    /// cannot be read counts as data, because a machine that wrongly looks empty could let a second cluster form.
    pub(crate) fn has_etcd_data(&self) -> bool {
        self.path("etcd/member/wal").try_exists().unwrap_or(true)
    }

    /// Returns the file with the id of this machine's etcd. It is written when the member has a vote.
    pub(crate) fn etcd_id_file(&self) -> PathBuf {
        self.path("etcd/cluster-id")
    }

    /// Returns the directory to which `annulet recover` moves the data of the etcd with this id.
    pub(crate) fn abandoned_etcd_dir(&self, id: &str) -> PathBuf {
        self.path(&format!("{ABANDONED_ETCD_PREFIX}{id}"))
    }

    /// Returns the id of each etcd that `annulet recover` has abandoned on this machine.
    pub(crate) fn abandoned_etcd_ids(&self) -> Vec<String> {
        let files = self.cluster.data_dir.read_dir().into_iter().flatten().flatten();
        let id = |name: &str| Some(name.strip_prefix(ABANDONED_ETCD_PREFIX)?.to_owned());
        files.filter_map(|it| id(it.file_name().to_str()?)).collect()
    }

    /// Returns whether the DataNode has served in a cluster, and so has a log. A directory that cannot be read counts as keys.
    pub(crate) fn has_keys(&self) -> bool {
        let is_data =
            |path: PathBuf| path.extension().is_some_and(|it| it == "log" || it == "snapshot");
        match self.path("datanode").read_dir() {
            Ok(mut files) => files.any(|file| file.map_or(true, |it| is_data(it.path()))),
            Err(error) => error.kind() != ErrorKind::NotFound,
        }
    }

    /// Checks that the certificate is valid for this machine, and that its ports are free.
    ///
    /// # Errors
    /// The first problem, with its remedy.
    pub(crate) async fn check(&self) -> CliResult {
        let ClusterConfig { datanode, ports, .. } = &self.cluster;
        let address = with_port(&self.host, ports.client);
        let tls: Result<TlsContext, _> = annulet_net::load_server_tls!(datanode, Some(address));
        tls.map_err(|error| match error {
            TlsConfigError::InvalidCertificate { .. } => CliError::Usage(format!(
                "{error}\nIf the certificate is from \"annulet init\": where you ran that command, run \"annulet renew\", with \"--add {}\" if this machine is new. Then copy the directory again.",
                self.host
            )),
            error => CliError::Usage(error.to_string()),
        })?;

        let runs_namenode = self.runs_namenode();
        let by_default = |setting: &Option<String>, port| setting.is_none().then_some(port);
        let used = [
            ("port", Some(ports.client)),
            ("port", by_default(&datanode.cluster_listen, ports.client + 100)),
            ("port", by_default(&datanode.peer_listen, ports.client + 200)),
            ("port", Some(ports.server)),
            ("port", runs_namenode.then_some(ports.namenode)),
            ("port", self.runs_etcd().then_some(ports.etcd_client)),
            ("port", self.runs_etcd().then_some(ports.etcd_peer)),
            ("sentinel_port", ports.sentinel),
            ("dashboard_port", ports.dashboard.filter(|_| runs_namenode)),
            ("metrics_port", ports.metrics),
        ];
        let addresses = used.into_iter().filter_map(|(key, port)| Some((key, self.listen(port?))));
        let drain = datanode.drain_listen.is_none().then(|| ("drain_listen", self.drain_listen()));
        let deadline_ms = clock::boot_millis() + PORT_WAIT_MS;
        for (key, address) in addresses.chain(drain) {
            while let Err(error) = tcp::reserve(&address) {
                if error.kind() == ErrorKind::AddrInUse && clock::boot_millis() < deadline_ms {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                    continue;
                }
                return Err(CliError::Failed(format!(
                    "{error}. \"ss -ltnp\" shows who uses a port. This port follows from the setting {key}, which must be the same on all machines."
                )));
            }
        }
        Ok(())
    }

    /// Returns the default address of the drain port. Machines that are loopback addresses of one computer each get their own.
    fn drain_listen(&self) -> String {
        let ip = Some(self.listen_ip).filter(IpAddr::is_loopback);
        let port = self.cluster.ports.client + 300;
        SocketAddr::new(ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), port).to_string()
    }

    pub(crate) fn datanode_command(&self, log_level: Option<&str>) -> ChildCommand {
        let ports = self.cluster.ports;
        let reserved_bytes = u64::from(self.runs_namenode()) * NAMENODE_MEMORY_BYTES
            + u64::from(self.runs_etcd()) * ETCD_MEMORY_BYTES;
        let mut settings =
            BTreeMap::from(DATANODE_DEFAULTS.map(|(key, text)| (key.to_owned(), text.to_owned())));
        settings.insert("drain_listen".to_owned(), self.drain_listen());
        settings.extend(self.cluster.datanode_settings.clone());
        let flags = [
            ("listen", Some(self.listen(ports.client))),
            ("announce", Some(with_port(&self.host, ports.client))),
            ("namenode", Some(self.cluster.namenode_addresses())),
            ("sentinel-listen", ports.sentinel.map(|port| self.listen(port))),
            ("metrics-listen", ports.metrics.map(|port| self.listen(port))),
            ("reserved-memory", Some(reserved_bytes.to_string())),
            ("opens-when-loaded", Some(self.cluster.uses_etcd().to_string())),
            ("reserved-disk", self.runs_namenode().then(|| ETCD_DISK_BYTES.to_string())),
            ("log-level", log_level.map(str::to_owned)),
        ];
        self.command("datanode", &flags, &settings)
    }

    /// Returns the command of the NameNode. With etcd, `etcd_flags` say how it reaches this machine's member.
    pub(crate) fn namenode_command(
        &self,
        etcd_flags: &[(&'static str, Option<String>)],
        log_level: Option<&str>,
    ) -> ChildCommand {
        let ports = self.cluster.ports;
        let flags = [
            ("listen", Some(self.listen(ports.namenode))),
            ("announce", Some(with_port(&self.host, ports.namenode))),
            ("supervised", Some(true.to_string())),
            ("backups", self.backup_schedule().and_then(|it| serde_json::to_string(&it).ok())),
            ("dashboard-listen", ports.dashboard.map(|port| self.listen(port))),
            ("metrics-listen", ports.metrics.map(|port| self.listen(port - 1))),
            ("log-level", log_level.map(str::to_owned)),
        ];
        self.command("namenode", &[&flags, etcd_flags].concat(), &self.cluster.namenode_settings)
    }

    fn backup_schedule(&self) -> Option<BackupSchedule> {
        let BackupSettings { interval_s, keep, directory, user } = self.cluster.backups.clone()?;
        let others = self.cluster.hosts.iter().filter(|it| **it != self.host);
        let hosts = [&self.host].into_iter().chain(others);
        Some(BackupSchedule {
            interval_s,
            keep,
            directory: directory.unwrap_or_else(|| self.path("backups")),
            user,
            host: self.host.clone(),
            config: self.cluster.path.clone(),
            nodes: hosts.map(|it| with_port(it, self.cluster.ports.client)).collect(),
        })
    }

    /// Returns a command of this program. The variables of this process override `settings`, and nothing overrides `flags`.
    fn command(
        &self,
        name: &str,
        flags: &[(&str, Option<String>)],
        settings: &BTreeMap<String, String>,
    ) -> ChildCommand {
        let path = |flag: &str, path: &Path| format!("--{flag}={}", path.display());
        let mut arguments = vec![name.to_owned(), path("data-dir", &self.path(name))];
        arguments.push(path("secret-file", &self.cluster.secret_file));
        arguments
            .extend(flags.iter().filter_map(|(key, it)| Some(format!("--{key}={}", it.as_ref()?))));
        let variable = |key: &str| format!("ANNULET_{name}__{key}").to_ascii_uppercase();
        let variables = settings.iter().map(|(key, text)| (variable(key), text.clone()));
        ChildCommand {
            program: self.annulet.clone(),
            arguments,
            default_variables: variables.collect(),
            is_isolated: false,
            // The NameNode's banner tells how to start DataNodes by hand.
            logs_stdout: name != "namenode",
        }
    }
}

/// Returns this machine's entry in the list of hosts.
fn own_host(cluster: &ClusterConfig, args: &MachineArgs) -> CliResult<String> {
    let list = format!("{} (hosts: {})", args.config.display(), cluster.hosts.join(", "));
    let add = |host: &str| {
        format!(
            "To add this machine and put it into the certificate, run \"annulet renew --add {host}\" where you ran \"annulet init\", and copy the directory again"
        )
    };
    match &args.host {
        Some(host) if cluster.hosts.contains(host) => Ok(host.clone()),
        Some(host) => {
            Err(CliError::Usage(format!("{host} is not listed in {list}. {}.", add(host))))
        }
        None => match cluster.local_hosts()[..] {
            [host] => Ok(host.to_owned()),
            // The network or DNS may not be ready yet, so a service manager should try again.
            [] => Err(CliError::Failed(format!(
                "no address of this machine is listed in {list}. {}. If it is listed and behind NAT, name its entry with --host or ANNULET_HOST.",
                add("ADDRESS")
            ))),
            _ => Err(CliError::Usage(format!(
                "several addresses of this machine are listed in {list}; choose one with --host or ANNULET_HOST"
            ))),
        },
    }
}

/// Returns the address on which the machine `host` listens: its own if that is possible, and else every address.
fn listen_ip(host: &str, hosts: &[String]) -> IpAddr {
    let has_only_ipv6 =
        |host: &String| tcp::ip_addresses(host).iter().min().is_some_and(IpAddr::is_ipv6);
    match local_ip(host) {
        // Debian resolves a machine's own name to 127.0.1.1, which other machines cannot reach.
        Some(ip) if !ip.is_loopback() || tcp::names_loopback(&with_port(host, 1)) => ip,
        Some(_) | None if hosts.iter().any(has_only_ipv6) => Ipv6Addr::UNSPECIFIED.into(),
        Some(_) | None => Ipv4Addr::UNSPECIFIED.into(),
    }
}
