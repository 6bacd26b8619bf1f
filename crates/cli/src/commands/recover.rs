//! `annulet recover`: lets a cluster go on after it has lost two of the three machines with etcd.
//!
//! The old etcd has no quorum, and its last member may lack the latest decisions. So this machine begins a new, empty etcd, and its
//! NameNode rebuilds the state from the DataNodes. The rebuild waits for the lost DataNodes, so this command then forgets them.

use std::fs;
use std::time::Duration;

use annulet_client::Value;
use annulet_cluster::coordinator::{NodeRow, Status};
use annulet_net::clock;

use crate::admin_client::AdminClient;
use crate::args::{AdminArgs, RecoverArgs};
use crate::config::with_port;
use crate::error::{CliError, CliResult};
use crate::output::{confirm, count, print};
use crate::supervisor::machine::Machine;
use crate::supervisor::machine_state::{MachineData, StateError, Survey};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long the running server may take to notice the request, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 10_000;
/// How long the NameNode may take to rebuild its state, in milliseconds.
const REBUILD_TIMEOUT_MS: u64 = 120_000;

pub(crate) async fn run(args: &RecoverArgs) -> CliResult {
    let machine = Machine::load(&args.machine)?;
    let admin = AdminArgs::of(&machine.cluster);
    let unchanged = |reason| CliError::Failed(format!("nothing was changed: {reason}"));
    let lost = lost_hosts(&machine, &admin).await.map_err(unchanged)?;
    print(&format!("{} will continue the cluster with a new etcd.", machine.host))?;
    let others = Vec::from_iter(lost.iter().map(String::as_str).filter(|it| *it != machine.host));
    if !others.is_empty() {
        print(&format!(
            "warning: the cluster gives up {}, and loses the keys that have no copy on another machine.\n\
             warning: if one of these machines can return with its disk, wait for it instead. Otherwise, wipe them before you switch them on.",
            others.join(" and ")
        ))?;
    }
    if machine.cluster.backups.is_some() && !others.is_empty() {
        print(
            "warning: first copy the scheduled backups to another place, because new backups without those keys will replace them.",
        )?;
    }
    if !args.yes {
        confirm()?;
        // Machines may have returned while the operator was reading.
        if lost_hosts(&machine, &admin).await.map_err(unchanged)? != lost {
            return Err(unchanged(
                "the machines have changed meanwhile; run this command again".to_owned(),
            ));
        }
    }
    request_new_etcd(&machine).await?;

    let mut nodes =
        Vec::from_iter(lost.iter().map(|it| with_port(it, machine.cluster.ports.client)));
    let deadline_ms = clock::boot_millis() + REBUILD_TIMEOUT_MS;
    while let Err(reason) = forget(&admin, &mut nodes).await {
        if clock::boot_millis() >= deadline_ms {
            return Err(CliError::Failed(format!(
                "etcd is new, but the cluster does not serve all keys yet: {reason}; \"annulet status\" shows what it waits for"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    print("The cluster serves again. Replace each lost machine that you have not replaced yet.")
}

/// Returns those hosts with etcd that have lost their keys. The error says why a recovery is not the remedy.
async fn lost_hosts(machine: &Machine, admin: &AdminArgs) -> Result<Vec<String>, String> {
    let cluster = &machine.cluster;
    if !machine.runs_etcd() {
        return Err("this machine runs no etcd; this command is for the first three hosts of a cluster with at least three".to_owned());
    }
    let mut lost = Vec::new();
    let mut members = Vec::new();
    let survey = Survey::take(machine).await;
    let has_data = survey.host_with_keys().is_some() || machine.has_etcd_data();
    for (host, answer) in survey.0.into_iter().take(cluster.namenode_hosts().len()) {
        match answer {
            Err(error @ StateError::WrongSecret) => return Err(error.describe(&host)),
            Ok(data) if data.etcd_id.is_some() && host != machine.host => members.push(host),
            Ok(data) if data.has_keys => {}
            Ok(_) | Err(StateError::Unreachable { .. }) => lost.push(host),
        }
    }
    if AdminClient::connect(admin).await.is_ok() {
        return Err("a NameNode leads, so the cluster has its majority; start \"annulet server\" in the place of a lost machine, or try again if the machines have failed only seconds ago".to_owned());
    }
    match members.first() {
        None if !has_data => Err(format!(
            "{} is empty, and no other host answers that it has keys; run this command when the remaining machines run",
            cluster.data_dir.display()
        )),
        None => Ok(lost),
        Some(host) if MachineData::of(machine).etcd_id.is_some() => Err(format!(
            "{host} has etcd's data too, so the two machines are a majority; \"annulet status\" shows why they do not work together"
        )),
        Some(host) => Err(format!("{host} still has etcd's data; run this command there")),
    }
}

/// Asks this machine's `annulet server` to begin a new etcd, and waits until it has taken the request.
async fn request_new_etcd(machine: &Machine) -> CliResult {
    let request = machine.recovery_request();
    fs::write(&request, "").map_err(|error| {
        CliError::Failed(format!(
            "cannot write {}: {error}; run this command as root, with the --data-dir of \"annulet server\"",
            request.display()
        ))
    })?;
    let deadline_ms = clock::boot_millis() + REQUEST_TIMEOUT_MS;
    while request.exists() {
        if clock::boot_millis() >= deadline_ms && fs::remove_file(&request).is_ok() {
            return Err(CliError::Failed(format!(
                "nothing was changed: no \"annulet server\" uses {}; start it, or give this command the same --data-dir",
                machine.cluster.data_dir.display()
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Forgets those of the `lost` DataNodes that the NameNode waits for, and removes them from the list. Fails until all slots are served.
async fn forget(admin: &AdminArgs, lost: &mut Vec<String>) -> CliResult {
    let mut namenode = AdminClient::connect(admin).await?;
    for node in namenode.query::<Vec<NodeRow>>(&["NODES"]).await? {
        if !node.connected && lost.contains(&node.id) {
            // This fails until the node has failed its health check.
            if let Value::Integer(slots) = namenode.call(&["FORGET", &node.id]).await? {
                let slots = count(slots.unsigned_abs(), "slot");
                print(&format!("{} is forgotten, and with it the last copy of {slots}", node.id))?;
            }
            lost.retain(|it| *it != node.id);
        }
    }
    let status: Status = namenode.query(&["STATUS"]).await?;
    match status.settled {
        true => Ok(()),
        false => Err(CliError::Failed(status.reasons.join("; "))),
    }
}
