//! `annulet namenode`: the NameNode in this process.

use std::sync::Arc;
use std::time::Duration;

use annulet_dashboard::Dashboard;
use annulet_namenode::etcd::{Gateway, SUPERVISED_DELETION_STEP};
use annulet_namenode::kubernetes::KubernetesClient;
use annulet_namenode::{
    Config, ConfigError, NameNode, RedbStore, StartError, StoreError, StoreService,
};
use annulet_net::tcp;

use crate::args::NamenodeArgs;
use crate::commands::program;
use crate::config;
use crate::error::{CliError, CliResult, cannot_start};
use crate::output::announce;
use crate::secret;
use crate::signals::{HangupAction, StopSignals};
use crate::supervisor::backups::BackupSchedule;

/// How long a NameNode may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: &NamenodeArgs) -> CliResult {
    let config: Config = settings(args)?;
    let mut signals = StopSignals::listen(HangupAction::Ignore).map_err(cannot_start)?;
    // Checked first, so that a NameNode that cannot start leaves nothing on disk.
    config.cluster_secret().map_err(|error| CliError::Usage(error.to_string()))?;
    config.load_tls().map_err(|error| CliError::Usage(error.to_string()))?;
    drop(tcp::reserve(&config.listen).map_err(cannot_start)?);
    let dashboard = Dashboard::reserve(&config).map_err(start_error)?;
    let mut banner = banner(&config, &program());
    let service = config.store_service().map_err(|error| CliError::Usage(error.to_string()))?;
    let location = service.map_or("on disk".to_owned(), |it| format!("in {it}"));
    let mut namenode = start(config, service).await.map_err(start_error)?;
    if let Some(dashboard) = dashboard {
        banner += &format!("\ndashboard: {}", dashboard.serve(&namenode).map_err(start_error)?);
    }
    announce(&banner);
    let schedule = args.backups.as_deref().map(BackupSchedule::parse).transpose();
    let schedule = schedule.map_err(cannot_start)?;
    let annulet = schedule.as_ref().map(|_| std::env::current_exe()).transpose();
    let annulet = annulet.map_err(cannot_start)?;
    let observer = namenode.observer();
    let backups = async {
        match schedule.zip(annulet) {
            Some((schedule, annulet)) => schedule.run(observer, annulet).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        never = backups => match never {},
        ended = namenode.ended() => ended.map_err(|error| stop_error(&error, args.supervised)),
        signal = signals.next() => {
            // With a shared store this gives up the lease. Nothing is lost if it takes too long.
            let _ = tokio::time::timeout(STOP_TIMEOUT, namenode.stop()).await;
            tracing::info!("{signal}: stopped; the cluster metadata is {location}");
            Ok(())
        }
    }
}

/// Returns the error for a store that has ended the NameNode.
fn stop_error(error: &StoreError, is_supervised: bool) -> CliError {
    CliError::Failed(match error {
        StoreError::OtherSecret { .. } if is_supervised => format!(
            "stopped: etcd has the state of a cluster with another secret; add the former secret to the secret file as its second line. If it is lost, {SUPERVISED_DELETION_STEP}"
        ),
        _ => format!("stopped: {error}"),
    })
}

/// Starts the NameNode on its store, which is in `service` or else embedded.
async fn start(config: Config, service: Option<StoreService>) -> Result<NameNode, StartError> {
    let Some(service) = service else {
        let store = RedbStore::open(&config.data_dir)?;
        return NameNode::start(config, Box::new(store)).await;
    };
    let mark_data_dir = || {
        if let Err(error) = RedbStore::mark_as_using(&config.data_dir, service) {
            tracing::warn!(
                "cannot write to {}: {error}; a start without {service} would not be refused, and would make a second leader",
                config.data_dir.display()
            );
        }
    };
    match &config.kubernetes_store {
        Some(name) => {
            // A request that gets no answer leaves time for another one before the lease ends.
            let timeout = Duration::from_secs(config.kubernetes_lease_s) / 2;
            let api = KubernetesClient::in_pod(timeout).map_err(ConfigError::from)?;
            mark_data_dir();
            NameNode::start_on_kubernetes(&config, Arc::new(api), name)
        }
        None => {
            let etcd = Gateway::new(&config)?;
            mark_data_dir();
            NameNode::start_on_etcd(&config, Arc::new(etcd))
        }
    }
}

/// Returns the error for a NameNode or a dashboard that cannot start.
pub(super) fn start_error(error: StartError) -> CliError {
    match error {
        StartError::Config(_) => CliError::Usage(error.to_string()),
        StartError::Listen(_) | StartError::Store(_) => cannot_start(error),
    }
}

/// Reads the settings: the defaults, overridden by file, environment and flags.
fn settings(args: &NamenodeArgs) -> CliResult<Config> {
    let flags =
        [&[("listen", args.listen.clone())][..], &args.tls.settings(), &args.other.settings()];
    let config = config::load_namenode(args.config.as_deref(), &flags.concat())?;
    let secret = secret::load(args.secret_file.as_deref())?;
    let is_supervised = args.supervised;
    let former_secret = config.etcd.as_ref().and_then(|_| secret::former());
    Ok(Config {
        secret,
        former_secret,
        is_supervised,
        has_client_password: is_supervised,
        ..config
    })
}

fn banner(config: &Config, annulet: &str) -> String {
    let listen = &config.listen;
    let data_dir = match (&config.etcd, &config.kubernetes_store) {
        (Some(etcd), _) => format!("etcd at {etcd}, below {}", config.etcd_prefix),
        (None, Some(name)) => format!("the Kubernetes API, in the Secret {name}"),
        (None, None) => config.data_dir.display().to_string(),
    };
    let (host, port) = listen.rsplit_once(':').unwrap_or((listen, "7000"));
    let is_every_address = matches!(host, "0.0.0.0" | "[::]");
    let hint = match (tcp::names_loopback(listen), is_every_address) {
        (true, _) => format!("{annulet} datanode --listen 127.0.0.1:7001 --namenode {listen}"),
        (false, true) => {
            format!("{annulet} datanode --listen ITS-ADDRESS:7001 --namenode THIS-MACHINE:{port}")
        }
        (false, false) => format!(
            "{annulet} datanode --listen {host}:7001 --namenode {listen}\n(on another machine: --listen with the address of that one)"
        ),
    };
    let is_shared = config.etcd.is_some() || config.kubernetes_store.is_some();
    let standbys = if is_shared { "\n(give --namenode all NameNodes, with commas)" } else { "" };
    let tls = if config.tls_cert_file.is_some() {
        "\n(add its --tls-cert-file, --tls-key-file and --tls-ca-cert-file)"
    } else {
        ""
    };
    format!("annulet NameNode on {listen}, data in {data_dir}\nadd a node: {hint}{standbys}{tls}")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    #[test]
    fn the_hint_names_an_address_that_the_namenode_and_other_nodes_can_reach() {
        let hint = |listen: &str| {
            banner(&Config { listen: listen.to_owned(), ..Config::default() }, "annulet")
        };
        let local = "annulet datanode --listen 127.0.0.1:7001 --namenode 127.0.0.1:7000";
        assert!(hint("127.0.0.1:7000").ends_with(local));
        let network = "annulet datanode --listen 10.0.0.1:7001 --namenode 10.0.0.1:7000";
        assert!(hint("10.0.0.1:7000").contains(network));
        assert!(!hint("0.0.0.0:7000").contains("--namenode 0.0.0.0"));
    }

    #[test]
    fn flags_reach_the_settings() {
        let cli = Cli::parse_from("annulet namenode --listen 127.0.0.1:9 --data-dir d".split(' '));
        let Command::Namenode(args) = cli.command else { panic!("another command") };
        let config = settings(&args).expect("good");
        assert_eq!(
            (config.listen.as_str(), config.data_dir.as_os_str()),
            ("127.0.0.1:9", "d".as_ref())
        );
    }
}
