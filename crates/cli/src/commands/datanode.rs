//! `annulet datanode`: one DataNode in this process, which syncs its data directory or else drains before it stops.

use std::time::Duration;

use annulet_cluster::message::Addresses;
use annulet_datanode::{Config, DataNode, DrainError, StartError, Workers};
use annulet_net::tls::ClientAuth;
use annulet_net::{clock, process};

use crate::args::DatanodeArgs;
use crate::config::{self, DataNodeSettings};
use crate::error::{CliError, CliResult, cannot_start};
use crate::kubernetes::StatefulSetPod;
use crate::output::announce;
use crate::signals::{HangupAction, StopSignals};

/// How long a drained node waits for the links of other nodes to close.
const PEER_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(args: &DatanodeArgs, log_level: Option<&str>) -> CliResult {
    process::reserve_memory(args.reserved_memory);
    annulet_net::fs::reserve_space(args.reserved_disk);
    let settings = settings(args)?;
    settings.start_logging(log_level)?;
    let config = Config { opens_when_loaded: args.opens_when_loaded, ..settings.config };
    let drain_timeout = Duration::from_secs(config.drain_timeout_s);
    let mut signals = StopSignals::listen(HangupAction::Ignore).map_err(cannot_start)?;
    let workers = Workers::start(config.threads).map_err(cannot_start)?;
    let node = DataNode::start(config.clone(), workers).map_err(start_error)?;
    tracing::info!("registering with the NameNode at {}", config.namenode);
    let mut is_open = false;
    let serve = async {
        node.opened().await.map_err(start_error)?;
        is_open = true;
        announce(&banner(&node, &config));
        announce(&node.finished().await);
        Ok(())
    };
    let signal = tokio::select! {
        outcome = serve => return outcome,
        signal = stop_request(&mut signals, &node) => signal,
    };
    let seconds = drain_timeout.as_secs();
    let stop = async {
        if node.is_persistent() && is_scaled_down(args.statefulset_pod.as_ref()).await {
            tracing::info!(
                "{signal}: the StatefulSet was scaled down; draining for at most {seconds} s"
            );
            leave_or_keep_volume(&node, drain_timeout).await
        } else if !is_open {
            tracing::info!("{signal}: stopped during startup");
            node.close().await.map_err(unsynced_error)
        } else if node.is_persistent() {
            tracing::info!(
                "{signal}: syncing the log and stopping; the cluster waits for this node to return, \"annulet drain\" removes one"
            );
            node.hand_over().await;
            node.close().await.map_err(unsynced_error)
        } else {
            tracing::info!(
                "{signal}: draining for at most {seconds} s; a second signal stops immediately"
            );
            let outcome = leave(&node, drain_timeout).await;
            node.close_clients().await;
            outcome.map_err(lost_keys_error)
        }
    };
    tokio::select! {
        outcome = stop => outcome,
        signal = signals.next() => Err(CliError::Failed(match node.is_persistent() {
            true => format!("{signal} again: stopped immediately; the log may not be synced"),
            false => format!("{signal} again: stopped immediately; remaining keys without a replica are lost"),
        })),
    }
}

/// Returns whether the node's pod is known not to return. In doubt its keys stay on its volume: a drain may evict keys.
async fn is_scaled_down(pod: Option<&StatefulSetPod>) -> bool {
    let Some(pod) = pod else { return false };
    pod.is_scaled_down().await.unwrap_or_else(|error| {
        tracing::warn!(
            "cannot read the size of the StatefulSet, so the node does not drain: {error}"
        );
        false
    })
}

/// Drains a node with a data directory, after it has loaded that. If the drain fails, syncs the log.
async fn leave_or_keep_volume(node: &DataNode, timeout: Duration) -> CliResult {
    let began_ms = clock::boot_millis();
    let outcome = match tokio::time::timeout(timeout, node.opened()).await {
        Ok(Ok(())) => leave(
            node,
            timeout.saturating_sub(Duration::from_millis(clock::boot_millis() - began_ms)),
        )
        .await
        .map_err(|it| it.to_string()),
        Ok(Err(error)) => return Err(start_error(error)),
        Err(_) => Err("the node has not finished its startup".to_owned()),
    };
    node.close().await.map_err(unsynced_error)?;
    outcome.map_err(|reason| {
        CliError::Failed(format!(
            "stopped before the drain finished: {reason}; the remaining keys are on this pod's volume: scale up again"
        ))
    })
}

/// Waits for a signal or for the command SHUTDOWN, and returns its name.
async fn stop_request(signals: &mut StopSignals, node: &DataNode) -> String {
    tokio::select! {
        signal = signals.next() => signal.to_string(),
        () = node.shutdown_requested() => "SHUTDOWN".to_owned(),
    }
}

/// Returns the error of a node that stops although its log cannot be synced.
pub(super) fn unsynced_error(error: annulet_datanode::CloseError) -> CliError {
    CliError::Failed(format!("stopped, but the last writes may be lost: {error}"))
}

/// Reads the settings: the defaults, overridden by file, environment and flags.
fn settings(args: &DatanodeArgs) -> CliResult<DataNodeSettings> {
    let mut flags = args.other.settings();
    flags.push(("namenode", args.namenode.clone()));
    config::load_datanode(&args.node, &flags, false)
}

fn start_error(error: StartError) -> CliError {
    match error {
        StartError::Config(_) => CliError::Usage(error.to_string()),
        StartError::Listen(_) | StartError::Disk(_) | StartError::Refused { .. } => {
            CliError::Failed(error.to_string())
        }
    }
}

/// Drains the node and prints the last line.
async fn leave(node: &DataNode, timeout: Duration) -> Result<(), DrainError> {
    node.drain(timeout).await?;
    // A node that was drained before and stayed up has no links to wait for.
    if let Ok(summary) = tokio::time::timeout(PEER_CLOSE_TIMEOUT, node.finished()).await {
        announce(&summary);
    }
    Ok(())
}

/// Returns the error of a node without a data directory whose drain has failed.
fn lost_keys_error(error: DrainError) -> CliError {
    CliError::Failed(match error {
        DrainError::Timeout { .. } => format!("stopped before the drain finished: {error}"),
        DrainError::Refused(_) | DrainError::NameNodeUnreachable { .. } => {
            format!("stopped without a drain; this node's keys without a replica are lost: {error}")
        }
    })
}

fn banner(node: &DataNode, config: &Config) -> String {
    let addresses = node.addresses();
    let drain = match addresses.drain.as_str() {
        "" if node.is_persistent() => "annulet drain".to_owned(),
        "" => "Ctrl-C or SIGTERM".to_owned(),
        address => format!("telnet {}, then k", address.replace(':', " ")),
    };
    let ports = client_ports(addresses, config);
    format!("annulet DataNode {} is open\n{ports}to drain it: {drain}", addresses.client)
}

/// Returns one line for each client port that is open: how to connect, and which applications it suits.
pub(super) fn client_ports(addresses: &Addresses, config: &Config) -> String {
    let line = |name: &str, address: &str, flag: &str, suits: &str| match address {
        "" => String::new(),
        _ => format!("  {name:<14}  {}{flag:<3}  {suits}\n", redis_cli(address)),
    };
    let tls = config.tls_ca_cert_file.as_ref().map_or_else(String::new, |ca| {
        let is_mutual = config.tls_auth_clients == ClientAuth::Required;
        let identity = if is_mutual { " --cert FILE --key FILE" } else { "" };
        format!("  all with TLS    add --tls --cacert {}{identity}\n", ca.display())
    });
    let Addresses { client, cluster, sentinel, .. } = addresses;
    let master = &config.sentinel_master_name;
    line("client port", client, "", "for any Redis client")
        + &line("cluster port", cluster, " -c", "for Redis Cluster clients")
        + &line(
            "Sentinel port",
            sentinel,
            "",
            &format!("for Sentinel clients; the master is {master}"),
        )
        + &tls
}

/// Returns the command that connects to `address`.
pub(crate) fn redis_cli(address: &str) -> String {
    match address.rsplit_once(':') {
        Some(("127.0.0.1" | "localhost", port)) => format!("redis-cli -p {port}"),
        // redis-cli expects IPv6 addresses without brackets.
        Some((host, port)) => format!("redis-cli -h {} -p {port}", host.trim_matches(['[', ']'])),
        None => format!("redis-cli -h {address}"),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};

    fn settings_of(flags: &str) -> CliResult<Config> {
        let cli = Cli::try_parse_from(format!("annulet datanode {flags}").split(' '));
        let Command::Datanode(args) = cli.expect(flags).command else { panic!("another command") };
        settings(&args).map(|it| it.config)
    }

    #[test]
    fn flags_reach_the_settings() {
        let config = settings_of("--listen 127.0.0.1:9 --threads 3 --weight 50").expect("good");
        assert_eq!((config.listen.as_str(), config.threads, config.weight), ("127.0.0.1:9", 3, 50));
    }

    #[test]
    fn flags_from_the_table_reach_the_settings_and_errors_name_them() {
        let flags = "--maxmemory 2gb --maxclients 7 --slowlog-log-slower-than -1";
        let Config { maxmemory, maxclients, slowlog_log_slower_than, .. } =
            settings_of(flags).expect("good");
        assert_eq!((maxmemory.as_str(), maxclients, slowlog_log_slower_than), ("2gb", 7, -1));
        let error = settings_of("--maxmemory-policy lru").expect_err("refused");
        assert!(error.to_string().starts_with("--maxmemory-policy: argument(s) must"), "{error}");
    }

    #[test]
    fn a_wrong_setting_is_wrong_usage() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "lisen = 'x'\n").expect("written");
        let error =
            settings_of(&format!("--config {}", file.path().display())).expect_err("refused");
        assert_eq!(error.exit_code(), 2);
        assert!(error.to_string().ends_with("did you mean listen?"), "{error}");
    }

    #[test]
    fn the_way_in_is_as_short_as_it_can_be() {
        assert_eq!(redis_cli("127.0.0.1:7001"), "redis-cli -p 7001");
        assert_eq!(redis_cli("10.0.0.7:7001"), "redis-cli -h 10.0.0.7 -p 7001");
        assert_eq!(redis_cli("[::1]:7001"), "redis-cli -h ::1 -p 7001");
    }
}
