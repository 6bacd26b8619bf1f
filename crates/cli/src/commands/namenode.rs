//! `annulet namenode`: the NameNode in this process.

use std::fmt::Display;

use annulet_namenode::{Config, NameNode, RedbStore, StartError};
use annulet_net::tcp;

use crate::args::NamenodeArgs;
use crate::commands::program;
use crate::config;
use crate::error::{CliError, CliResult};
use crate::output::announce;
use crate::secret;
use crate::signals::{HangupAction, StopSignals};

pub(crate) async fn run(args: &NamenodeArgs) -> CliResult {
    let config: Config = settings(args)?;
    let cannot_start = |error: &dyn Display| CliError::Failed(format!("cannot start: {error}"));
    let mut signals =
        StopSignals::listen(HangupAction::Ignore).map_err(|error| cannot_start(&error))?;
    // Checked first, so that a NameNode that cannot start leaves nothing on disk.
    config.cluster_secret().map_err(CliError::Usage)?;
    drop(tcp::reserve(&config.listen).map_err(|error| cannot_start(&error))?);
    let store = RedbStore::open(&config.data_dir).map_err(|error| cannot_start(&error))?;
    let banner = banner(&config, &program());
    let mut namenode = match NameNode::start(config, Box::new(store)).await {
        Ok(namenode) => namenode,
        Err(StartError::Config(reason)) => return Err(CliError::Usage(reason)),
        Err(error @ (StartError::Listen(_) | StartError::Store(_))) => {
            return Err(cannot_start(&error));
        }
    };
    announce(&banner);
    tokio::select! {
        ended = namenode.ended() => ended.map_err(|error| CliError::Failed(format!("stopped: {error}"))),
        signal = signals.next() => {
            tracing::info!("{signal}: stopped; the cluster metadata is on disk");
            Ok(())
        }
    }
}

/// Reads the settings: the defaults, overridden by file, environment and flags.
fn settings(args: &NamenodeArgs) -> CliResult<Config> {
    let flags = [("listen", args.listen.clone()), ("data_dir", args.data_dir.clone())];
    let flags = [&flags, &args.other.values[..]].concat();
    let config = config::load("NAMENODE", args.config.as_deref(), &flags)?;
    let secret = secret::load(args.secret_file.as_deref())?;
    Ok(Config { secret, password_secret: secret::from_password(), ..config })
}

fn banner(config: &Config, annulet: &str) -> String {
    let (listen, data_dir) = (&config.listen, config.data_dir.display());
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
    format!("annulet NameNode on {listen}, data in {data_dir}\nadd a node: {hint}")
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
            config: None,
            listen: Some("127.0.0.1:9".to_owned()),
            data_dir: Some("d".to_owned()),
            secret_file: None,
        };
        let config = settings(&args).expect("good");
        assert_eq!(
            (config.listen.as_str(), config.data_dir.as_os_str()),
            ("127.0.0.1:9", "d".as_ref())
        );
    }
}
