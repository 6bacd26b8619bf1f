//! The command line: every command with its options and their help.

mod cluster_config;
mod group;
mod redis_flags;
mod setting_flags;

use std::ffi::OsString;
use std::path::PathBuf;

use annulet_net::leader::parse_addresses;
use annulet_ring::{DATABASES, ShardedDatabases};
use clap::{Arg, ArgAction, Args, Parser, Subcommand, ValueEnum};

pub(crate) use self::group::{GroupCommand, GroupPatterns};

use self::setting_flags::{ServerArgs, SettingFlags, flags_of};
use crate::config::{ClusterConfig, DEFAULT_PATH};
use crate::kubernetes::StatefulSetPod;
use crate::tls::TlsArgs;
use crate::transfer::args::{BackupArgs, ExportArgs, ImportArgs, RestoreArgs};

/// An elastic cache cluster that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(name = "annulet", version, disable_help_subcommand = true, max_term_width = 100)]
#[command(
    after_help = "Start with `annulet dev`, then `redis-cli -p 7001`. For production, start with `annulet init`.\n\
                        Exit codes: 0 = done, 1 = failed, 2 = wrong usage or a wrong setting."
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,

    /// What to log to stderr: error, warn, info, debug, trace, or a filter as in RUST_LOG [default: info]
    #[arg(long, global = true, env = "RUST_LOG", value_name = "LEVEL")]
    #[arg(display_order = 900)]
    pub(crate) log_level: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster in this terminal, to try it
    ///
    /// The settings apply to every DataNode. The first DataNode gets --port, the others get the ports after it, and the NameNode gets
    /// the port before it.
    #[command(args_override_self = true)]
    Dev(DevArgs),
    /// Write the configuration, the secret, a password and certificates for a new cluster
    Init(InitArgs),
    /// Run one machine of a cluster that `annulet init` has prepared
    ///
    /// It starts a DataNode, and on the first three hosts also a NameNode and etcd. It restarts a process that fails.
    Server(MachineArgs),
    /// Renew the certificate of `annulet init`, and add, replace or remove a host
    Renew(RenewArgs),
    /// Continue on this machine after two of the first three machines are lost for good
    Recover(RecoverArgs),
    /// Run a program that is killed when its parent ends
    #[command(hide = true)]
    RunChild(RunChildArgs),
    /// Run the NameNode: it decides which node has which keys
    Namenode(NamenodeArgs),
    /// Run a DataNode: it keeps keys and serves clients
    #[command(args_override_self = true)]
    Datanode(DatanodeArgs),
    /// Show the cluster, or wait until it is settled
    Status(StatusArgs),
    /// List the nodes with their addresses and load
    Nodes(AdminArgs),
    /// Show what takes the memory, why reads miss, and what another node would gain
    Analyze(AdminArgs),
    /// Show which node has which slots
    Ring(AdminArgs),
    /// Migrate the keys of a node to the other nodes, then stop it
    Drain(DrainArgs),
    /// Stop waiting for a failed node: its replicas are rebuilt, and its other slots go on from another node's disk or start empty
    Forget(ForgetArgs),
    /// Migrate slots until every node has the share that its weight says, and move hot slots off overloaded nodes; or show what would migrate
    Rebalance(RebalanceArgs),
    /// Spread the keys of a database over all nodes, as a cache needs. It keeps its keys, and clients stay connected
    Shard(ShardArgs),
    /// Keep a database on one node, where it behaves like a single Redis. It keeps its keys, and clients stay connected
    Unshard(ShardArgs),
    /// Keep some keys of a sharded database on one node, so that a job queue stays fast beside a large cache
    #[command(subcommand)]
    Group(GroupCommand),
    /// Print every change of the topology as it happens
    Watch(WatchArgs),
    /// Delete all users and passwords that ACL and CONFIG SET have stored, if you are locked out
    ResetUsers(AdminArgs),
    /// Write all databases, or some, to an RDB file
    Backup(BackupArgs),
    /// Load a backup, or the RDB files or append-only files of Redis or Valkey
    Restore(RestoreArgs),
    /// Copy a running Redis, Valkey or Redis Cluster, and follow its writes until Ctrl-C
    Import(ImportArgs),
    /// Copy the running cluster to a Redis, a Valkey or another annulet, and follow its writes until Ctrl-C
    Export(ExportArgs),
    /// Print a script that completes commands and options in your shell
    #[command(
        after_help = "bash: annulet completions bash > ~/.local/share/bash-completion/completions/annulet\n\
                            zsh:  annulet completions zsh > \"${fpath[1]}/_annulet\"\n\
                            fish: annulet completions fish > ~/.config/fish/completions/annulet.fish"
    )]
    Completions(CompletionsArgs),
    /// Write a man page for each command
    #[command(hide = true)]
    ManPages(ManPagesArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DevArgs {
    /// Number of DataNodes
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=i64::from(NODES_MAX)))]
    pub(crate) nodes: u16,
    /// Port of the first DataNode for Sentinel clients, as in 26379; the other nodes get the ports after it
    #[arg(long, value_name = "PORT", conflicts_with = "sentinel-listen", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) sentinel_port: Option<u16>,
    #[command(flatten)]
    pub(crate) node: NodeSettingsArgs,
    #[command(flatten)]
    pub(crate) other: SettingFlags<Self>,
}

impl ServerArgs for DevArgs {
    const COMMON: &[(&str, &str)] = &[
        ("nodes", "N"),
        ("config", "FILE"),
        ("port", "PORT"),
        ("bind", "HOST"),
        ("replicas", "N"),
        ("sharded-databases", "LIST"),
        ("data-dir", "DIR"),
        ("fsync", "WHEN"),
        ("maxmemory", "SIZE"),
        ("maxmemory-policy", "POLICY"),
        ("requirepass", "PASSWORD"),
        ("sentinel-port", "PORT"),
    ];

    fn flags() -> Vec<Arg> {
        flags_of::<annulet_datanode::Config>()
            .chain(flags_of::<annulet_namenode::Config>())
            .collect()
    }
}

/// The most DataNodes of `annulet dev`.
pub(crate) const NODES_MAX: u16 = 99;

#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// The IP address or DNS name of each machine. A cluster needs three machines to survive the loss of one
    #[arg(required = true, value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// The databases to spread over all machines: numbers with commas, none or all [default: 0]
    #[arg(long, value_name = "LIST")]
    pub(crate) sharded_databases: Option<ShardedDatabases>,
    /// Let a full machine evict any key of a sharded database (allkeys-lru), and not only keys with an expiry time
    #[arg(long)]
    pub(crate) pure_cache: bool,
    /// The directory in which each machine keeps its data
    #[arg(long, value_name = "DIR", default_value = "/var/lib/annulet")]
    pub(crate) data_dir: String,
    /// Do not encrypt the connections of clients and nodes
    #[arg(long, conflicts_with_all = ["name", "ca_key_file"])]
    pub(crate) no_tls: bool,
    #[command(flatten)]
    pub(crate) files: ClusterFilesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// Add a machine; may be repeated
    #[arg(long, value_name = "HOST")]
    pub(crate) add: Vec<String>,
    /// Give a lost machine's place to a machine with another address; may be repeated
    #[arg(long, value_name = "OLD=NEW", value_parser = old_and_new)]
    pub(crate) replace: Vec<(String, String)>,
    /// Remove a drained machine that runs no NameNode; may be repeated
    #[arg(long, value_name = "HOST")]
    pub(crate) remove: Vec<String>,
    #[command(flatten)]
    pub(crate) files: ClusterFilesArgs,
}

// The options that `init` and `renew` share.
#[derive(Debug, Args)]
pub(crate) struct ClusterFilesArgs {
    /// A further name or IP address for the certificate, such as that of a load balancer; may be repeated
    #[arg(long)]
    pub(crate) name: Vec<String>,
    /// The directory that you copy to all machines
    #[arg(long, default_value = "annulet-cluster")]
    pub(crate) dir: PathBuf,
    /// The private key of the CA, which you do not copy [default: DIR-ca.key]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_key_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct MachineArgs {
    /// The configuration file of `annulet init`
    #[arg(long, value_name = "FILE", env = "ANNULET_CONFIG", default_value = DEFAULT_PATH)]
    pub(crate) config: PathBuf,
    /// This machine's entry in `hosts`, if the machine is behind NAT or has several entries [default: the entry with one of its addresses]
    #[arg(long, env = "ANNULET_HOST")]
    pub(crate) host: Option<String>,
    /// The directory for this machine's data [default: data_dir of the file]
    #[arg(long, value_name = "DIR", env = "ANNULET_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Go on without asking
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) machine: MachineArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RunChildArgs {
    /// The process id of the parent
    pub(crate) parent: u32,
    /// The program
    pub(crate) program: OsString,
    /// The arguments of the program
    #[arg(last = true)]
    pub(crate) arguments: Vec<OsString>,
}

#[derive(Debug, Args)]
pub(crate) struct NamenodeArgs {
    /// TOML file with settings
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Address for DataNodes and for commands such as `annulet status` [default: 127.0.0.1:7000]
    #[arg(long, value_parser = host_port)]
    pub(crate) listen: Option<String>,
    /// File with the cluster secret, needed to serve other machines; ANNULET_SECRET may have the secret itself
    #[arg(long, env = "ANNULET_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Whether `annulet server` has started this NameNode
    #[arg(long, hide = true, action = ArgAction::Set, default_value_t = false)]
    pub(crate) supervised: bool,
    /// The scheduled backups of `annulet server`
    #[arg(long, hide = true, value_name = "JSON")]
    pub(crate) backups: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) other: SettingFlags<Self>,
}

impl ServerArgs for NamenodeArgs {
    const COMMON: &[(&str, &str)] = &[
        ("config", "FILE"),
        ("listen", "HOST:PORT"),
        ("secret-file", "FILE"),
        ("data-dir", "DIR"),
        ("replicas", "N"),
        ("replication", "MODE"),
        ("sharded-databases", "LIST"),
        ("etcd", "HOST:PORT"),
        ("dashboard-listen", "HOST:PORT"),
        ("dashboard-password", "PASSWORD"),
        ("metrics-listen", "HOST:PORT"),
    ];

    fn flags() -> Vec<Arg> {
        let of_datanode = flags_of::<annulet_datanode::Config>().map(|flag| flag.hide(true));
        flags_of::<annulet_namenode::Config>().chain(of_datanode).collect()
    }
}

#[derive(Debug, Args)]
pub(crate) struct DatanodeArgs {
    /// The NameNode to register with; several with commas [default: 127.0.0.1:7000]
    #[arg(long, env = "ANNULET_NAMENODE", value_parser = parse_addresses)]
    pub(crate) namenode: Option<String>,
    #[command(flatten)]
    pub(crate) node: NodeSettingsArgs,
    /// This node's pod in Kubernetes: SIGTERM then drains a node with a data directory if its StatefulSet was scaled down
    #[arg(long, value_name = "NAME", env = "ANNULET_STATEFULSET_POD", value_parser = StatefulSetPod::parse)]
    pub(crate) statefulset_pod: Option<StatefulSetPod>,
    /// The bytes of the machine's memory that the other processes of `annulet server` need
    #[arg(long, hide = true, default_value_t = 0)]
    pub(crate) reserved_memory: u64,
    /// The bytes of the disk that the other processes of `annulet server` need
    #[arg(long, hide = true, default_value_t = 0)]
    pub(crate) reserved_disk: u64,
    /// Whether `annulet server` has other machines that can serve the clients while this node loads its data
    #[arg(long, hide = true, action = ArgAction::Set, default_value_t = false)]
    pub(crate) opens_when_loaded: bool,
    #[command(flatten)]
    pub(crate) other: SettingFlags<Self>,
}

impl ServerArgs for DatanodeArgs {
    const COMMON: &[(&str, &str)] = &[
        ("config", "FILE"),
        ("namenode", "HOST:PORT"),
        ("listen", "HOST:PORT"),
        ("port", "PORT"),
        ("bind", "HOST"),
        ("announce", "HOST[:PORT]"),
        ("secret-file", "FILE"),
        ("requirepass", "PASSWORD"),
        ("data-dir", "DIR"),
        ("fsync", "WHEN"),
        ("maxmemory", "SIZE"),
        ("maxmemory-policy", "POLICY"),
    ];

    fn flags() -> Vec<Arg> {
        // The flags of the other server are parsed only so that the error can say where they belong.
        let of_namenode = flags_of::<annulet_namenode::Config>().map(|flag| flag.hide(true));
        flags_of::<annulet_datanode::Config>().chain(of_namenode).collect()
    }
}

// The flags of `datanode` and `dev` that are more than a row in the table of settings. A doc comment would replace the commands' help.
#[derive(Debug, Args)]
pub(crate) struct NodeSettingsArgs {
    /// File with settings: a redis.conf of Redis or Valkey, or TOML
    #[arg(long)]
    pub(crate) config: Option<PathBuf>,
    /// Address for clients; the other ports of the node are 100, 200 and 300 higher [default: 127.0.0.1:7001]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port, conflicts_with_all = ["port", "bind"])]
    pub(crate) listen: Option<String>,
    /// Port for clients [default: 7001, or 6379 with a redis.conf]
    #[arg(long)]
    port: Option<String>,
    /// IP address on which clients connect [default: 127.0.0.1]
    #[arg(long)]
    bind: Option<String>,
    /// The data directory; keys are kept there unless both --save and --appendonly are off
    #[arg(long, value_name = "DIR", conflicts_with = "data-dir", help_heading = REDIS_PERSISTENCE)]
    pub(crate) dir: Option<PathBuf>,
    /// With yes, keys are kept on disk: in --dir, or else in the working directory
    #[arg(long, value_name = "yes|no", help_heading = REDIS_PERSISTENCE)]
    appendonly: Option<String>,
    /// Any save points act like --appendonly yes; "" turns them off
    #[arg(long, value_name = "POINTS", help_heading = REDIS_PERSISTENCE)]
    save: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// File with the cluster secret, needed to serve other machines; ANNULET_SECRET may have the secret itself
    #[arg(long, value_name = "FILE", env = "ANNULET_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// The flags of Redis that the help does not list, such as `--loglevel`, each with its values.
    #[arg(skip)]
    pub(crate) redis_flags: Vec<(String, Vec<String>)>,
}

impl NodeSettingsArgs {
    /// Returns the flags that have one text as their value, by the names of their directives.
    pub(crate) fn directives(&self) -> Vec<(&'static str, Option<String>)> {
        let flags = [
            ("listen", &self.listen),
            ("port", &self.port),
            ("bind", &self.bind),
            ("appendonly", &self.appendonly),
            ("save", &self.save),
        ];
        flags
            .map(|(name, text)| (name, text.clone()))
            .into_iter()
            .chain(self.tls.settings())
            .collect()
    }
}

const REDIS_PERSISTENCE: &str = "Persistence, with the flags of Redis";

/// Options of all commands that ask the NameNode.
#[derive(Debug, Default, Args)]
pub(crate) struct AdminArgs {
    /// The file of `annulet init`, which gives the addresses and credentials [default: /etc/annulet/annulet.toml, if it exists and --namenode is not given]
    #[arg(long, value_name = "FILE", env = "ANNULET_CONFIG")]
    config: Option<PathBuf>,
    /// The NameNode to ask [default: 127.0.0.1:7000]
    #[arg(long, value_name = "HOST:PORT", env = "ANNULET_NAMENODE", value_parser = parse_addresses)]
    namenode: Option<String>,
    /// The content of `config`, if the addresses come from there.
    #[arg(skip)]
    pub(crate) cluster: Option<Box<ClusterConfig>>,
    /// File with the cluster secret; ANNULET_SECRET may have the secret itself
    #[arg(long, value_name = "FILE", env = "ANNULET_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

impl AdminArgs {
    /// Returns the addresses of the NameNodes, with commas.
    pub(crate) fn namenode(&self) -> &str {
        self.namenode.as_deref().unwrap_or("127.0.0.1:7000")
    }
}

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// A user who may run CLUSTER SLOTS, instead of the cluster secret
    #[arg(long, value_name = "NAME", requires = "password")]
    pub(crate) user: Option<String>,
    /// The password of that user
    #[arg(long, env = "ANNULET_PASSWORD", hide_env_values = true)]
    pub(crate) password: Option<String>,
}

impl WatchArgs {
    /// Returns the user and the password, if a user is given.
    pub(crate) fn credentials(&self) -> Option<(&str, &str)> {
        self.user.as_deref().zip(self.password.as_deref())
    }
}

#[derive(Debug, Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
    /// Wait until every node answers and no slot has to migrate; exit code 1 when that takes too long
    #[arg(long)]
    pub(crate) wait: bool,
    /// Also wait until the cluster has this many nodes. With three or more, also wait for all NameNodes of `annulet server`
    #[arg(long, value_name = "N", requires = "wait")]
    pub(crate) members: Option<usize>,
    /// How long to wait, in seconds
    #[arg(long, value_name = "S", default_value_t = 60, requires = "wait")]
    pub(crate) timeout: u64,
}

#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Id of the node, as `annulet nodes` shows it
    pub(crate) node: String,
    /// Do not stop the node: it stays in the cluster without keys
    #[arg(long)]
    pub(crate) stay: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ForgetArgs {
    /// Id of the node, as `annulet nodes` shows it. Make sure that its process has ended
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ShardArgs {
    /// Number of the database, 0 to 15
    #[arg(value_parser = clap::value_parser!(u8).range(..i64::from(DATABASES)))]
    pub(crate) db: u8,
    /// Delete the keys of the database if its mode changes, instead of copying them
    #[arg(long)]
    pub(crate) flush: bool,
    /// Show what would change, and change nothing
    #[arg(long, conflicts_with = "flush")]
    pub(crate) dry_run: bool,
    /// Go on without asking if there are warnings
    #[arg(long, short)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RebalanceArgs {
    /// Show what would migrate, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// New weight of a node, until its process stops; may be repeated
    #[arg(long, value_name = "NODE=WEIGHT", value_parser = node_weight)]
    pub(crate) weight: Vec<(String, u32)>,
    #[command(flatten)]
    pub(crate) admin: AdminArgs,
}

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Your shell
    pub(crate) shell: Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManPagesArgs {
    /// Directory for the pages
    pub(crate) directory: PathBuf,
}

/// A shell with completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

/// Splits `node=weight`.
fn node_weight(text: &str) -> Result<(String, u32), String> {
    match text.rsplit_once('=').map(|(node, weight)| (node, weight.parse())) {
        Some((_, Ok(0))) => Err("a weight is 1 or more; 100 is usual".to_owned()),
        Some((node, Ok(weight))) if !node.is_empty() => Ok((node.to_owned(), weight)),
        _ => Err("expected NODE=WEIGHT, as in 127.0.0.1:7001=200".to_owned()),
    }
}

/// Splits `old=new`.
fn old_and_new(text: &str) -> Result<(String, String), String> {
    let (old, new) = text.split_once('=').ok_or("expected OLD=NEW, as in 10.0.0.1=10.0.0.4")?;
    Ok((old.to_owned(), new.to_owned()))
}

/// Checks that the text is `host:port`.
pub(crate) fn host_port(text: &str) -> Result<String, String> {
    match annulet_net::leader::is_host_and_port(text) {
        true => Ok(text.to_owned()),
        false => Err("expected HOST:PORT, as in 127.0.0.1:7000".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use annulet_net::settings::SettingsTable;
    use clap::CommandFactory;

    use super::*;

    fn refused(line: &str) -> i32 {
        Cli::try_parse_from(line.split(' ')).expect_err("refused").exit_code()
    }

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_setting_has_a_flag_under_each_of_its_names() {
        fn check<C: SettingsTable>(server: &str) {
            for name in C::settings().iter().flat_map(|setting| &setting.names) {
                let parsed = Cli::try_parse_from(["annulet", server, &format!("--{name}"), "1"]);
                let kind = parsed.err().map(|error| error.kind());
                assert_ne!(
                    kind,
                    Some(clap::error::ErrorKind::UnknownArgument),
                    "{server} --{name}"
                );
            }
        }
        check::<annulet_datanode::Config>("datanode");
        check::<annulet_namenode::Config>("namenode");
        check::<annulet_datanode::Config>("dev");
        check::<annulet_namenode::Config>("dev");
    }

    #[test]
    fn the_help_shows_the_common_flags_first() {
        fn check<S: ServerArgs>(server: &str) {
            for option in ["-h", "--help"] {
                let help =
                    Cli::try_parse_from(["annulet", server, option]).expect_err("help").to_string();
                let flags = help
                    .lines()
                    .filter_map(|line| line.strip_prefix("      --")?.split(' ').next());
                let flags: Vec<_> = flags.collect();
                let common: Vec<_> = S::COMMON.iter().map(|(name, _)| *name).collect();
                assert_eq!(flags[..common.len()], common, "{help}");
                assert_eq!(flags.contains(&"maxclients"), option == "--help", "{help}");
            }
        }
        check::<DevArgs>("dev");
        check::<DatanodeArgs>("datanode");
        check::<NamenodeArgs>("namenode");
    }

    #[test]
    fn wrong_usage_exits_with_2() {
        for line in [
            "annulet",
            "annulet fly",
            "annulet dev --nodes 0",
            "annulet status --timeout 5",
            "annulet drain",
            "annulet rebalance --weight 127.0.0.1:7001",
            "annulet rebalance --weight a=heavy",
            "annulet nodes --namenode 7000",
            "annulet completions csh",
            "annulet datanode --listen localhost:0",
        ] {
            assert_eq!(refused(line), 2, "{line}");
        }
        assert_eq!(refused("annulet --help"), 0);
    }

    #[test]
    fn the_log_level_may_stand_behind_the_command() {
        let cli =
            Cli::try_parse_from(["annulet", "dev", "--log-level", "debug"]).expect("accepted");
        assert_eq!(cli.log_level.as_deref(), Some("debug"));
    }
}
