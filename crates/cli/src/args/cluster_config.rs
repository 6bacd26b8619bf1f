//! Takes the addresses and credentials of a command from the file of `annulet init`, so that a member of a cluster needs no flags.

use std::path::Path;

use super::{AdminArgs, Command, GroupCommand};
use crate::config::{ClusterConfig, DEFAULT_PATH, with_port};
use crate::error::CliResult;
use crate::secret;
use crate::transfer::args::NodeArgs;

impl Command {
    /// Fills in the options that no flag and no variable has given.
    ///
    /// # Errors
    /// When the file cannot be read, or has a wrong setting.
    pub(crate) fn apply_cluster_config(&mut self) -> CliResult {
        match self {
            Self::Nodes(admin)
            | Self::Analyze(admin)
            | Self::Ring(admin)
            | Self::ResetUsers(admin) => admin.fill(),
            Self::Status(args) => args.admin.fill(),
            Self::Drain(args) => args.admin.fill(),
            Self::Forget(args) => args.admin.fill(),
            Self::Rebalance(args) => args.admin.fill(),
            Self::Shard(args) | Self::Unshard(args) => args.admin.fill(),
            Self::Group(GroupCommand::List(admin)) => admin.fill(),
            Self::Group(GroupCommand::Add(args) | GroupCommand::Remove(args)) => args.admin.fill(),
            Self::Watch(args) => args.admin.fill(),
            Self::Backup(args) => fill_node(&mut args.node),
            Self::Restore(args) => fill_node(&mut args.load.node),
            Self::Import(args) => fill_node(&mut args.load.node),
            Self::Export(args) => fill_node(&mut args.node),
            Self::Dev(_)
            | Self::Init(_)
            | Self::Server(_)
            | Self::Renew(_)
            | Self::Recover(_)
            | Self::RunChild(_)
            | Self::Namenode(_)
            | Self::Datanode(_)
            | Self::Completions(_)
            | Self::ManPages(_) => Ok(()),
        }
    }
}

impl AdminArgs {
    /// Returns the options with which a command reaches the NameNodes of `cluster`.
    pub(crate) fn of(cluster: &ClusterConfig) -> Self {
        let mut args = Self {
            namenode: Some(cluster.namenode_addresses()),
            secret_file: Some(cluster.secret_file.clone()),
            ..Self::default()
        };
        args.tls.fill_from(&cluster.datanode);
        args
    }

    fn fill(&mut self) -> CliResult {
        let Some(cluster) = load(self.config.as_deref(), self.namenode.is_some())? else {
            return Ok(());
        };
        self.tls.fill_from(&cluster.datanode);
        if self.secret_file.is_none() && std::env::var_os(secret::VARIABLE).is_none() {
            self.secret_file = Some(cluster.secret_file.clone());
        }
        if self.namenode.is_none() {
            self.namenode = Some(cluster.namenode_addresses());
            self.cluster = Some(Box::new(cluster));
        }
        Ok(())
    }
}

fn fill_node(args: &mut NodeArgs) -> CliResult {
    let Some(cluster) = load(args.config.as_deref(), args.node.is_some())? else { return Ok(()) };
    args.tls.fill_from(&cluster.datanode);
    args.password = args.password.take().or(cluster.password().map(str::to_owned));
    args.node.get_or_insert_with(|| {
        let host = cluster.local_hosts().first().copied().unwrap_or(&cluster.hosts[0]);
        with_port(host, cluster.ports.client)
    });
    Ok(())
}

/// Reads the file that `--config` names, or else the default file. An address may be that of another cluster, which must not get this
/// cluster's credentials, so the default file is not read if the command `has_address`.
fn load(flag: Option<&Path>, has_address: bool) -> CliResult<Option<ClusterConfig>> {
    let default = Some(Path::new(DEFAULT_PATH)).filter(|path| !has_address && path.exists());
    flag.or(default).map(ClusterConfig::load).transpose()
}
