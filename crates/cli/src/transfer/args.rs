//! The options of `backup`, `restore` and `import`.

use std::fmt;
use std::path::PathBuf;

use clap::{Args, ValueEnum};

use crate::args::host_port;
use crate::tls::TlsArgs;

/// The DataNode through which keys are read or written.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// The sharded port of any DataNode
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7001", value_parser = host_port)]
    pub(crate) node: String,
    /// The unsharded port of any DataNode [default: 400 above that of --node]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    pub(crate) unsharded_node: Option<String>,
    /// The user in annulet [default: default]
    #[arg(long, value_name = "NAME", requires = "password")]
    pub(crate) user: Option<String>,
    /// The password of that user
    #[arg(long, env = "ANNULET_DATANODE__REQUIREPASS", hide_env_values = true)]
    pub(crate) password: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The file for the sharded keyspace. For dump.rdb, the unsharded one goes to dump.unsharded.rdb
    pub(crate) file: PathBuf,
    /// Write only this keyspace, to FILE
    #[arg(long)]
    pub(crate) keyspace: Option<KeyspaceName>,
    /// The server that has to load the files; annulet loads all
    #[arg(long = "for", value_name = "SERVER", default_value = "redis")]
    pub(crate) server: ServerKind,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Options of the commands that fill a keyspace.
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Delete all keys of the keyspace first, and replace function libraries of the same name; without this the keyspace must be empty
    #[arg(long)]
    pub(crate) flush: bool,
    /// List what annulet cannot hold, such as keys of modules, and go on without it
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// RDB files: the first one of `annulet backup`, or one of each Redis or Valkey primary
    #[arg(required = true, value_name = "FILE")]
    pub(crate) files: Vec<PathBuf>,
    /// Load only the given files, into this keyspace [default: both for a backup of annulet, else sharded]
    #[arg(long)]
    pub(crate) keyspace: Option<KeyspaceName>,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A Redis or Valkey server, or any node of a Redis Cluster: redis://USER:PASSWORD@HOST:PORT; only HOST is required. With TLS: rediss://
    pub(crate) url: String,
    /// The keyspace to fill
    #[arg(long, default_value = "sharded")]
    pub(crate) keyspace: KeyspaceName,
    /// Finish after the first copy, without waiting for Ctrl-C
    #[arg(long)]
    pub(crate) once: bool,
    /// The password of the source, if the URL has none
    #[arg(long, value_name = "PASSWORD", env = "ANNULET_SOURCE_PASSWORD", hide_env_values = true)]
    pub(crate) source_password: Option<String>,
    /// PEM file with the CAs of the source's certificates [default: those of the system]
    #[arg(long, value_name = "FILE", help_heading = "TLS of the source")]
    pub(crate) source_tls_ca_cert_file: Option<PathBuf>,
    /// PEM file with a client certificate for the source
    #[arg(long, value_name = "FILE", help_heading = "TLS of the source")]
    pub(crate) source_tls_cert_file: Option<PathBuf>,
    /// PEM file with the key of that certificate
    #[arg(long, value_name = "FILE", help_heading = "TLS of the source")]
    pub(crate) source_tls_key_file: Option<PathBuf>,
    /// Name for which the certificates of the source's nodes must be valid [default: the host of each]
    #[arg(long, value_name = "NAME", help_heading = "TLS of the source")]
    pub(crate) source_tls_server_name: Option<String>,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
}

/// One of the two keyspaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum KeyspaceName {
    /// The keys of port 7001
    Sharded,
    /// The keys of port 7401
    Unsharded,
}

impl fmt::Display for KeyspaceName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if *self == Self::Sharded { "sharded" } else { "unsharded" })
    }
}

/// A server that loads RDB files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum ServerKind {
    /// Redis 7.4 and later; earlier versions and Valkey unless the data has types that they lack
    Redis,
    /// Redis 7.0; consumers of streams lose their `inactive` time
    Redis7,
    /// Valkey 9
    Valkey,
}
