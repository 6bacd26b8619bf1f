//! The options of `backup`, `restore`, `import` and `export`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::databases::DatabaseMap;
use crate::args::host_port;
use crate::tls::TlsArgs;

/// The DataNode through which keys are read or written.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// The file of `annulet init`, which gives the address and credentials [default: /etc/annulet/annulet.toml, if it exists and --node is not given]
    #[arg(long, value_name = "FILE", env = "ANNULET_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    /// The client port of any DataNode [default: 127.0.0.1:7001]
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    pub(crate) node: Option<String>,
    /// The user in annulet [default: default]
    #[arg(long, value_name = "NAME", requires = "password")]
    pub(crate) user: Option<String>,
    /// The password of that user
    #[arg(long, env = "ANNULET_DATANODE__REQUIREPASS", hide_env_values = true)]
    pub(crate) password: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

impl NodeArgs {
    /// Returns the address of the client port.
    pub(crate) fn address(&self) -> &str {
        self.node.as_deref().unwrap_or("127.0.0.1:7001")
    }
}

#[derive(Debug, Args)]
pub(crate) struct BackupArgs {
    /// The RDB file to write
    pub(crate) file: PathBuf,
    /// Write only these databases, as in 1 or 0,3 [default: all]
    #[arg(long, value_name = "LIST", value_parser = DatabaseMap::parse_numbers)]
    pub(crate) db: Option<DatabaseMap>,
    /// The server that has to load the file; annulet loads all
    #[arg(long = "for", value_name = "SERVER", default_value = "redis")]
    pub(crate) server: ServerKind,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

/// Options of the commands that fill databases.
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Load only these databases, as in 1 or 0,3, and leave annulet's other databases alone. 0:1 loads database 0 into database 1 [default: all]
    #[arg(long, value_name = "LIST")]
    pub(crate) db: Option<DatabaseMap>,
    /// Delete the keys of the target databases first; otherwise they must be empty. Without --db, this deletes the keys of all 16 databases, and replaces function libraries of the same name
    #[arg(long)]
    pub(crate) flush: bool,
    /// Load no function libraries
    #[arg(long)]
    pub(crate) skip_functions: bool,
    /// List what annulet cannot hold, such as keys of modules, and go on without it
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// An RDB file, an append-only file or an append-only directory: one of `annulet backup`, or one of each Redis or Valkey primary
    #[arg(required = true, value_name = "PATH")]
    pub(crate) files: Vec<PathBuf>,
    /// Do not fail if nodes evict keys during the restore, which happens if a cache has filled their memory. Some restored keys may then be missing
    #[arg(long)]
    pub(crate) allow_evictions: bool,
    #[command(flatten)]
    pub(crate) load: LoadArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// A Redis or Valkey server, or any node of a Redis Cluster: redis://USER:PASSWORD@HOST:PORT; only HOST is required. With TLS: rediss://
    pub(crate) url: String,
    /// Finish after the first copy, without waiting for Ctrl-C
    #[arg(long)]
    pub(crate) once: bool,
    /// Copy nothing: report which commands, modules and databases of the source annulet lacks. Reads only INFO, and needs no annulet cluster
    #[arg(long, conflicts_with_all = ["once", "flush", "allow_source_evictions"])]
    pub(crate) check: bool,
    /// Begin to copy at once, which is the default
    #[arg(long, hide = true, conflicts_with_all = ["check", "duration"])]
    skip_check: bool,
    /// Has no effect, because the check takes no time
    #[arg(long, hide = true, value_name = "SECONDS")]
    duration: Option<u64>,
    /// Import even if the source is at its maxmemory, or has no room for a replication backlog. A full cache then evicts up to repl-backlog-size of its keys, and other sources refuse writes
    #[arg(long)]
    pub(crate) allow_source_evictions: bool,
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

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The target, a Redis or Valkey server or a node of another annulet: redis://USER:PASSWORD@HOST:PORT; only HOST is required. With TLS: rediss://
    pub(crate) url: String,
    /// Finish after the first copy, without waiting for Ctrl-C. If clients write, they are paused for a moment at the end
    #[arg(long)]
    pub(crate) once: bool,
    /// Export only these databases, as in 1 or 0,3, and leave the target's other databases alone. 1:0 copies database 1 into database 0 [default: all]
    #[arg(long, value_name = "LIST")]
    pub(crate) db: Option<DatabaseMap>,
    /// Delete the keys of the target databases first; otherwise they must be empty. Without --db, this deletes the keys of databases 0 to 15, and replaces function libraries of the same name
    #[arg(long)]
    pub(crate) flush: bool,
    /// Export no function libraries
    #[arg(long)]
    pub(crate) skip_functions: bool,
    /// List the keys that the target cannot store, such as hashes with expiring fields on Redis 7.0, and go on without them
    #[arg(long)]
    pub(crate) skip_unsupported: bool,
    /// The password of the target, if the URL has none
    #[arg(long, value_name = "PASSWORD", env = "ANNULET_TARGET_PASSWORD", hide_env_values = true)]
    pub(crate) target_password: Option<String>,
    /// PEM file with the CAs of the target's certificates [default: those of the system]
    #[arg(long, value_name = "FILE", help_heading = "TLS of the target")]
    pub(crate) target_tls_ca_cert_file: Option<PathBuf>,
    /// PEM file with a client certificate for the target
    #[arg(long, value_name = "FILE", help_heading = "TLS of the target")]
    pub(crate) target_tls_cert_file: Option<PathBuf>,
    /// PEM file with the key of that certificate
    #[arg(long, value_name = "FILE", help_heading = "TLS of the target")]
    pub(crate) target_tls_key_file: Option<PathBuf>,
    /// Name for which the certificates of the target's nodes must be valid [default: the host of each]
    #[arg(long, value_name = "NAME", help_heading = "TLS of the target")]
    pub(crate) target_tls_server_name: Option<String>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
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
