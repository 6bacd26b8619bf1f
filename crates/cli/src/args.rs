//! The command line: every command with its options and their help.

use std::marker::PhantomData;
use std::path::PathBuf;

use annulet_cluster::policy::{REPLICAS_MAX, ReplicationMode};
use annulet_net::leader::parse_addresses;
use annulet_net::settings::SettingsTable;
use annulet_ring::{DATABASES, ShardedDatabases};
use clap::{Arg, ArgMatches, Args, FromArgMatches, Parser, Subcommand, ValueEnum};

use crate::kubernetes::StatefulSetPod;
use crate::tls::TlsArgs;
use crate::transfer::args::{BackupArgs, ImportArgs, RestoreArgs};

/// An elastic cache cluster that speaks the Redis protocol.
#[derive(Debug, Parser)]
#[command(name = "annulet", version, disable_help_subcommand = true, max_term_width = 100)]
#[command(after_help = "Start with `annulet dev`, then `redis-cli -p 7001`.\n\
                        Exit codes: 0 = done, 1 = failed, 2 = wrong usage or a wrong setting.")]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,

    /// What to log to stderr: error, warn, info, debug, trace, or a filter as in RUST_LOG
    #[arg(long, global = true, env = "RUST_LOG", value_name = "LEVEL", default_value = "info")]
    pub(crate) log_level: String,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster in this terminal, to try it
    Dev(DevArgs),
    /// Run the NameNode: it decides which node has which keys
    Namenode(NamenodeArgs),
    /// Run a DataNode: it keeps keys and serves clients
    Datanode(DatanodeArgs),
    /// Show the cluster, or wait until it is settled
    Status(StatusArgs),
    /// List the nodes with their addresses and load
    Nodes(AdminArgs),
    /// Show which node has which slots
    Ring(AdminArgs),
    /// Migrate the keys of a node to the other nodes, then stop it
    Drain(DrainArgs),
    /// Stop waiting for a failed node: its replicas are rebuilt, and its other slots go on from another node's disk or start empty
    Forget(ForgetArgs),
    /// Migrate slots until every node has the share that its weight says, and move hot slots off overloaded nodes; or show what would migrate
    Rebalance(RebalanceArgs),
    /// Spread the keys of a database over all nodes, as a cache needs. The database must be empty, unless you add --flush
    Shard(ShardArgs),
    /// Keep a database on one node, where it behaves like a single Redis. The database must be empty, unless you add --flush
    Unshard(ShardArgs),
    /// Print every change of the topology as it happens
    Watch(WatchArgs),
    /// Delete all users and passwords that ACL and CONFIG SET have stored, if you are locked out
    ResetUsers(AdminArgs),
    /// Write all databases, or some, to an RDB file
    Backup(BackupArgs),
    /// Load RDB files of annulet, Redis or Valkey
    Restore(RestoreArgs),
    /// Copy a running Redis, Valkey or Redis Cluster, and follow its writes until Ctrl-C
    Import(ImportArgs),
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
    /// Port of the first DataNode; the other nodes get the ports after it, the NameNode the port before it
    #[arg(long, value_name = "PORT", default_value_t = 7001, value_parser = clap::value_parser!(u16).range(2..))]
    pub(crate) port: u16,
    /// Worker threads that all DataNodes share; 0 = one per core
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) threads: usize,
    /// Replicas of each slot, on other DataNodes [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=REPLICAS_MAX as i64))]
    pub(crate) replicas: Option<u8>,
    /// sync: replies wait for the replicas; async: they do not [default: sync]
    #[arg(long, value_name = "MODE")]
    pub(crate) replication: Option<ReplicationMode>,
    /// Databases of a new cluster whose keys are spread over all nodes: numbers with commas, none or all [default: 0]
    #[arg(long, value_name = "LIST")]
    pub(crate) sharded_databases: Option<ShardedDatabases>,
    /// Directory in which the cluster keeps its data; without one nothing is kept
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// When the log is synced to disk [default: everysec]
    #[arg(long, value_name = "WHEN", requires = "data_dir", value_parser = FSYNC_POLICIES)]
    pub(crate) fsync: Option<String>,
    /// Directory to which cold values go at maxmemory, instead of being evicted
    #[arg(long, value_name = "DIR", requires = "spill_max")]
    pub(crate) spill_dir: Option<String>,
    /// Disk space that each DataNode may take there, as in 20gb
    #[arg(long, value_name = "SIZE", requires = "spill_dir")]
    pub(crate) spill_max: Option<String>,
    /// Port of the first DataNode for Sentinel clients, as in 26379; the other nodes get the ports after it
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) sentinel_port: Option<u16>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Whether clients need a certificate [default: no]
    #[arg(long, value_name = "MODE", value_parser = ["no", "optional", "yes"], help_heading = "TLS")]
    pub(crate) tls_auth_clients: Option<String>,
}

/// The most DataNodes of `annulet dev`.
pub(crate) const NODES_MAX: u16 = 99;
const FSYNC_POLICIES: [&str; 3] = ["always", "everysec", "no"];

#[derive(Debug, Args)]
pub(crate) struct NamenodeArgs {
    /// File with settings; see config/namenode.toml
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Address for DataNodes and for commands such as `annulet status` [default: 127.0.0.1:7000]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    pub(crate) listen: Option<String>,
    /// File with the cluster secret, needed to serve other machines; ANNULET_SECRET may have the secret itself
    #[arg(long, value_name = "FILE", env = "ANNULET_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Directory for the file that says which node owns which slots [default: ./annulet-data]
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// Members of an etcd, with commas, to use instead of that file; further NameNodes on it are stand-bys
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) etcd: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) other: SettingFlags<annulet_namenode::Config>,
}

#[derive(Debug, Args)]
pub(crate) struct DatanodeArgs {
    /// File with settings; see config/datanode.toml
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Address for clients; the other ports of the node are 100, 200 and 300 higher [default: 127.0.0.1:7001]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    pub(crate) listen: Option<String>,
    /// The NameNode to register with; several with commas [default: 127.0.0.1:7000]
    #[arg(long, value_name = "HOST:PORT", env = "ANNULET_NAMENODE", value_parser = parse_addresses)]
    pub(crate) namenode: Option<String>,
    /// Worker threads; 0 = one per core [default: 0]
    #[arg(long, value_name = "N", alias = "io-threads")]
    pub(crate) threads: Option<usize>,
    /// Name of this node in the cluster [default: its announced address]
    #[arg(long, value_name = "ID")]
    pub(crate) id: Option<String>,
    /// Address at which clients and other nodes reach this node, if it is not that of --listen
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) announce: Option<String>,
    /// File with the cluster secret, needed to serve other machines; ANNULET_SECRET may have the secret itself
    #[arg(long, value_name = "FILE", env = "ANNULET_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Share of the slots compared with other nodes: 200 gets twice as many as 100 [default: 100]
    #[arg(long, value_name = "N")]
    pub(crate) weight: Option<u32>,
    /// Directory for this node's log and snapshots; without one, keys are kept in memory only
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<String>,
    /// When the log is synced to disk [default: everysec]
    #[arg(long, alias = "appendfsync", value_name = "WHEN", value_parser = FSYNC_POLICIES)]
    pub(crate) fsync: Option<String>,
    /// Directory to which cold values go at maxmemory, instead of being evicted
    #[arg(long, value_name = "DIR")]
    pub(crate) spill_dir: Option<String>,
    /// Disk space that this node may take there, as in 20gb
    #[arg(long, value_name = "SIZE")]
    pub(crate) spill_max: Option<String>,
    /// This node's pod in Kubernetes: SIGTERM then drains a node with a data directory if its StatefulSet was scaled down
    #[arg(long, value_name = "NAME", env = "ANNULET_STATEFULSET_POD", value_parser = StatefulSetPod::parse)]
    pub(crate) statefulset_pod: Option<StatefulSetPod>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    #[command(flatten)]
    pub(crate) other: SettingFlags<annulet_datanode::Config>,
}

/// A flag for each setting of `C` that has none yet, as in `--maxmemory 2gb`. It must be the last field of its struct.
#[derive(Debug, Default)]
pub(crate) struct SettingFlags<C> {
    /// The name of each setting, with its text if the flag is given.
    pub(crate) values: Vec<(&'static str, Option<String>)>,
    table: PhantomData<C>,
}

impl<C: SettingsTable> Args for SettingFlags<C> {
    fn augment_args(mut command: clap::Command) -> clap::Command {
        for setting in C::settings() {
            if command.get_arguments().any(|flag| flag.get_long() == Some(setting.name())) {
                continue;
            }
            let flag = Arg::new(setting.name())
                .long(setting.name())
                .aliases(setting.names[1..].iter().map(String::as_str))
                .value_name("VALUE")
                .allow_negative_numbers(true)
                .help(setting.description)
                .help_heading("Settings")
                .hide_short_help(true);
            command = command.arg(flag);
        }
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl<C: SettingsTable> FromArgMatches for SettingFlags<C> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        // The fields before this one have taken their flags out of `matches`.
        let text = |name| matches.try_get_one::<String>(name).ok().flatten().cloned();
        let values = C::settings().iter().map(|it| (it.name(), text(it.name()))).collect();
        Ok(Self { values, table: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

/// Options of all commands that ask the NameNode.
#[derive(Debug, Args)]
pub(crate) struct AdminArgs {
    /// The NameNode to ask
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "ANNULET_NAMENODE",
        default_value = "127.0.0.1:7000",
        value_parser = parse_addresses
    )]
    pub(crate) namenode: String,
    /// File with the cluster secret; ANNULET_SECRET may have the secret itself
    #[arg(long, value_name = "FILE", env = "ANNULET_SECRET_FILE")]
    pub(crate) secret_file: Option<PathBuf>,
    /// Print JSON instead of text
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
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
    /// Also wait until the cluster has this many nodes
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
    /// Delete the keys of the database if its mode changes
    #[arg(long)]
    pub(crate) flush: bool,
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

/// Checks that the text is `host:port`.
pub(crate) fn host_port(text: &str) -> Result<String, String> {
    match annulet_net::leader::is_host_and_port(text) {
        true => Ok(text.to_owned()),
        false => Err("expected HOST:PORT, as in 127.0.0.1:7000".to_owned()),
    }
}

#[cfg(test)]
mod tests {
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
    }

    #[test]
    fn wrong_usage_exits_with_2() {
        for line in [
            "annulet",
            "annulet fly",
            "annulet dev --nodes 0",
            "annulet dev --port 1",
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
        assert_eq!(cli.log_level, "debug");
    }
}
