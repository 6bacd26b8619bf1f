//! `annulet namenode`: the NameNode in this process.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use annulet_dashboard::Dashboard;
use annulet_namenode::etcd::Gateway;
use annulet_namenode::{Config, NameNode, RedbStore, StartError};
use annulet_net::tcp;

use crate::args::NamenodeArgs;
use crate::commands::program;
use crate::config;
use crate::error::{CliError, CliResult};
use crate::output::announce;
use crate::secret;
use crate::signals::{HangupAction, StopSignals};

/// How long a NameNode may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(args: &NamenodeArgs) -> CliResult {
    let config: Config = settings(args)?;
    let cannot_start = |error: &dyn Display| CliError::Failed(format!("cannot start: {error}"));
    let mut signals =
        StopSignals::listen(HangupAction::Ignore).map_err(|error| cannot_start(&error))?;
    // Checked first, so that a NameNode that cannot start leaves nothing on disk.
    config.cluster_secret().map_err(|error| CliError::Usage(error.to_string()))?;
    config.load_tls().map_err(|error| CliError::Usage(error.to_string()))?;
    drop(tcp::reserve(&config.listen).map_err(|error| cannot_start(&error))?);
    let dashboard = Dashboard::reserve(&config).map_err(start_error)?;
    let mut banner = banner(&config, &program());
    let (started, location) = match config.etcd {
        Some(_) => {
            let etcd = Gateway::new(&config).map_err(|error| CliError::Usage(error.to_string()))?;
            if let Err(error) = RedbStore::mark_as_using_etcd(&config.data_dir) {
                tracing::warn!(
                    "cannot write to {}: {error}; a start without --etcd would not be refused, and would make a second leader",
                    config.data_dir.display()
                );
            }
            (NameNode::start_on_etcd(&config, Arc::new(etcd)), "in etcd")
        }
        None => {
            let store = RedbStore::open(&config.data_dir).map_err(|error| cannot_start(&error))?;
            (NameNode::start(config, Box::new(store)).await, "on disk")
        }
    };
    let mut namenode = started.map_err(start_error)?;
    if let Some(dashboard) = dashboard {
        banner += &format!("\ndashboard: {}", dashboard.serve(&namenode).map_err(start_error)?);
    }
    announce(&banner);
    tokio::select! {
        ended = namenode.ended() => ended.map_err(|error| CliError::Failed(format!("stopped: {error}"))),
        signal = signals.next() => {
            // With etcd this gives up the lease. Nothing is lost if it takes too long.
            let _ = tokio::time::timeout(STOP_TIMEOUT, namenode.stop()).await;
            tracing::info!("{signal}: stopped; the cluster metadata is {location}");
            Ok(())
        }
    }
}

/// Returns the error for a NameNode or a dashboard that cannot start.
pub(super) fn start_error(error: StartError) -> CliError {
    match error {
        StartError::Config(_) => CliError::Usage(error.to_string()),
        StartError::Listen(_) | StartError::Store(_) => {
            CliError::Failed(format!("cannot start: {error}"))
        }
    }
}

/// Reads the settings: the defaults, overridden by file, environment and flags.
fn settings(args: &NamenodeArgs) -> CliResult<Config> {
    let flags = [
        ("listen", args.listen.clone()),
        ("data_dir", args.data_dir.clone()),
        ("etcd", args.etcd.clone()),
    ];
    let flags = [&flags[..], &args.tls.settings(), &args.other.values[..]].concat();
    let config = config::load("NAMENODE", args.config.as_deref(), &flags)?;
    let secret = secret::load(args.secret_file.as_deref())?;
    Ok(Config { secret, password_secret: secret::from_password(), ..config })
}

fn banner(config: &Config, annulet: &str) -> String {
    let listen = &config.listen;
    let data_dir = match &config.etcd {
        Some(etcd) => format!("etcd at {etcd}, below {}", config.etcd_prefix),
        None => config.data_dir.display().to_string(),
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
    let standbys =
        if config.etcd.is_some() { "\n(give --namenode all NameNodes, with commas)" } else { "" };
    let tls = if config.tls_cert_file.is_some() {
        "\n(add its --tls-cert-file, --tls-key-file and --tls-ca-cert-file)"
    } else {
        ""
    };
    format!("annulet NameNode on {listen}, data in {data_dir}\nadd a node: {hint}{standbys}{tls}")
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let args = NamenodeArgs {
            other: Default::default(),
            tls: Default::default(),
            config: None,
            listen: Some("127.0.0.1:9".to_owned()),
            data_dir: Some("d".to_owned()),
            etcd: None,
            secret_file: None,
        };
        let config = settings(&args).expect("good");
        assert_eq!(
            (config.listen.as_str(), config.data_dir.as_os_str()),
            ("127.0.0.1:9", "d".as_ref())
        );
    }
}
