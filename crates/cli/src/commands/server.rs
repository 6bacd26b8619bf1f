//! `annulet server`: runs the DataNode, the NameNode and etcd of one machine as child processes.

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::coordinator::NodeRow;

use crate::admin_client::AdminClient;
use crate::args::{AdminArgs, MachineArgs};
use crate::error::{CliError, CliResult, cannot_start};
use crate::signals::{HangupAction, StopSignals};
use crate::supervisor::child::{ChildCommand, ChildProcess};
use crate::supervisor::etcd::LocalEtcd;
use crate::supervisor::machine::Machine;
use crate::supervisor::machine_state::{self, ETCD_WAITS, MachineData, Problems, Survey};

const DATANODE: &str = "datanode";
const NAMENODE: &str = "namenode";
const ETCD: &str = "etcd";

/// The pause between two attempts to join or form the cluster, and between two looks at the data directory.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the NameNode and etcd may each take to stop. Neither loses anything when it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn run(args: &MachineArgs, log_level: Option<&str>) -> CliResult {
    let mut signals = StopSignals::listen(HangupAction::Ignore).map_err(cannot_start)?;
    let machine = Arc::new(Machine::load(args)?);
    machine.check().await?;
    let data_dir = &machine.cluster.data_dir;
    DirBuilder::new().recursive(true).mode(0o700).create(data_dir).map_err(|error| {
        CliError::Failed(format!(
            "cannot create {}: {error}; create it for this user, or set another data_dir",
            data_dir.display()
        ))
    })?;
    // A request that no running server has taken is out of date.
    let _ = fs::remove_file(machine.recovery_request());
    let local_etcd =
        machine.runs_etcd().then(|| LocalEtcd::prepare(machine.clone())).transpose()?;
    let problems = Problems::default();
    let _port = machine_state::serve(machine.clone(), problems.clone()).map_err(cannot_start)?;
    tracing::info!("this machine is {}, with its data in {}", machine.host, data_dir.display());

    let [mut datanode, mut namenode, mut etcd] =
        [DATANODE, NAMENODE, ETCD].map(|name| ChildProcess::new(name, machine.annulet.clone()));
    let server = Server { machine: &machine, problems, log_level };
    let coordinate = async {
        match &local_etcd {
            Some(local_etcd) => server.run_with_etcd(local_etcd, &mut etcd, &mut namenode).await,
            None if machine.runs_namenode() => {
                server.run_namenode(&mut namenode, &machine.namenode_command(&[], log_level)).await
            }
            None => return,
        };
    };
    let superseded = async {
        match &local_etcd {
            Some(local_etcd) => local_etcd.superseded(&server.problems).await,
            None => std::future::pending().await,
        }
    };
    let signal = tokio::select! {
        // The children end with this process. They must not hand anything over, because they are no longer part of the cluster.
        error = superseded => return Err(error),
        // Only a machine without a NameNode ends with its DataNode.
        _ = async { tokio::join!(server.run_datanode(&mut datanode), coordinate) } => return Ok(()),
        signal = signals.next() => signal,
    };

    // The DataNode needs a NameNode to hand its slots over, and the NameNode needs etcd to give up its lease.
    tracing::info!("{signal}: stopping; a second signal stops immediately");
    let stop = async {
        // The DataNode gets as long as it needs to sync its log. A service manager has its own limit.
        let outcome = datanode.stop(Duration::MAX).await;
        let _ = namenode.stop(STOP_TIMEOUT).await;
        let _ = etcd.stop(STOP_TIMEOUT).await;
        outcome.map_err(CliError::Failed)
    };
    tokio::select! {
        outcome = stop => outcome,
        signal = signals.next() => Err(CliError::Failed(format!("{signal} again: all processes are killed"))),
    }
}

/// What the loops of the three processes share.
struct Server<'a> {
    machine: &'a Machine,
    problems: Problems,
    log_level: Option<&'a str>,
}

impl Server<'_> {
    /// Runs the DataNode until it ends without an error, which it does after a drain or a SHUTDOWN.
    ///
    /// An empty DataNode would begin a new cluster at a NameNode that has lost its state. So it starts only if there is no
    /// cluster yet, or if the leader knows the existing one.
    async fn run_datanode(&self, datanode: &mut ChildProcess) {
        if !self.machine.has_keys() {
            tokio::select! {
                () = self.until_all_hosts_are_empty() => {}
                () = self.until_the_cluster_has_members() => {}
            }
            self.problems.clear(DATANODE);
        }
        let command = self.machine.datanode_command(self.log_level);
        while let Err(problem) = datanode.run(&command).await {
            self.problems.report(DATANODE, problem);
            datanode.back_off().await;
            self.problems.clear(DATANODE);
        }
        let note = "the DataNode was drained or shut down; it runs again when you restart \"annulet server\"";
        self.problems.report(DATANODE, note.to_owned());
    }

    async fn until_all_hosts_are_empty(&self) {
        loop {
            let survey = Survey::take(self.machine).await;
            match (survey.host_with_keys(), survey.require_all_answers()) {
                (None, Ok(())) => return,
                (None, Err(reason)) => self.problems.report(DATANODE, reason),
                (Some(host), _) => self.problems.report(
                    DATANODE,
                    format!("this machine has no keys yet; it joins the cluster of {host} as soon as a NameNode leads it"),
                ),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn until_the_cluster_has_members(&self) {
        let admin = AdminArgs::of(&self.machine.cluster);
        let nodes =
            async || AdminClient::connect(&admin).await?.query::<Vec<NodeRow>>(&["NODES"]).await;
        while !nodes().await.is_ok_and(|it| !it.is_empty()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn run_namenode(
        &self,
        namenode: &mut ChildProcess,
        command: &ChildCommand,
    ) -> Infallible {
        loop {
            self.problems.clear(NAMENODE);
            if let Err(problem) = namenode.run(command).await {
                self.problems.report(NAMENODE, problem);
            }
            namenode.back_off().await;
        }
    }

    /// Runs etcd and the NameNode. When `annulet recover` asks for it, both start over with a new etcd.
    async fn run_with_etcd(
        &self,
        local_etcd: &LocalEtcd,
        etcd: &mut ChildProcess,
        namenode: &mut ChildProcess,
    ) -> Infallible {
        let machine = self.machine;
        let command = machine.namenode_command(&local_etcd.namenode_flags(), self.log_level);
        loop {
            let has_vote = Cell::new(false);
            tokio::select! {
                never = self.run_etcd(local_etcd, etcd, &has_vote) => match never {},
                never = async {
                    // A learner refuses the requests of a NameNode.
                    until(|| has_vote.get()).await;
                    self.run_namenode(namenode, &command).await
                } => match never {},
                () = until(|| fs::remove_file(machine.recovery_request()).is_ok()) => {}
            }
            let _ = namenode.stop(STOP_TIMEOUT).await;
            let _ = etcd.stop(STOP_TIMEOUT).await;
            match local_etcd.begin_recovery() {
                Ok(()) => tracing::warn!("\"annulet recover\": this machine begins a new etcd"),
                Err(error) => tracing::error!("\"annulet recover\" has changed nothing: {error}"),
            }
        }
    }

    /// Runs etcd, and sets `has_vote` when it first serves as a voting member.
    async fn run_etcd(
        &self,
        local_etcd: &LocalEtcd,
        etcd: &mut ChildProcess,
        has_vote: &Cell<bool>,
    ) -> Infallible {
        loop {
            let command = match local_etcd.next_command().await {
                Ok(command) => command,
                Err(reason) => {
                    self.problems.report(ETCD, reason);
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
            };
            let wait = match MachineData::of(self.machine).etcd_id {
                Some(_) => format!("{ETCD_WAITS} for a majority of its members"),
                None => format!(
                    "{ETCD_WAITS} for its vote; if that lasts, stop this machine, move {} away, and start it again",
                    self.machine.path(ETCD).display()
                ),
            };
            self.problems.note(ETCD, &wait);
            let get_vote = async {
                local_etcd.until_voting().await;
                self.problems.clear(ETCD);
                has_vote.set(true);
                std::future::pending().await
            };
            let outcome = tokio::select! {
                biased;
                outcome = etcd.run(&command) => outcome,
                outcome = get_vote => outcome,
            };
            // etcd ends without an error when its member was removed.
            let problem = outcome.err().unwrap_or("etcd has ended".to_owned());
            let advice = local_etcd.advice(&problem);
            self.problems.report(ETCD, format!("{problem}. {advice}"));
            etcd.back_off().await;
        }
    }
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
