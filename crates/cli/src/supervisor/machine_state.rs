//! Lets each `annulet server` tell whether its machine has data, and what it waits for.
//!
//! The request is `GET /state/NONCE/PROOF` over HTTP, and both sides prove the cluster secret. The proof in the answer covers the
//! nonce, the host and its state. So nobody without the secret can make a machine look empty, and a wrong secret is noticed before
//! anything is formed. Only a caller with a valid proof is told the problems.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_net::secret::{Secret, constant_time_eq};
use annulet_net::tls::TlsContext;
use annulet_net::{http, random, tcp};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

use super::machine::Machine;
use crate::config::{ClusterConfig, Ports, with_port};

/// How long a machine may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The longest answer, in bytes.
const ANSWER_BYTES_MAX: u64 = 64 * 1024;

/// The beginning of the message that a machine reports while its etcd runs but does not serve.
pub(crate) const ETCD_WAITS: &str = "etcd has started, and waits";

/// What a machine has on its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MachineData {
    /// Whether its DataNode has served in a cluster.
    pub(crate) has_keys: bool,
    /// Whether it has the data of a member of etcd, with or without a vote.
    pub(crate) has_etcd: bool,
    /// The id of the etcd in which it has a vote.
    pub(crate) etcd_id: Option<String>,
    /// The id of each etcd that `annulet recover` has abandoned on it.
    pub(crate) abandoned_etcd_ids: Vec<String>,
}

impl MachineData {
    pub(crate) fn of(machine: &Machine) -> Self {
        let has_etcd = machine.has_etcd_data();
        let etcd_id = std::fs::read_to_string(machine.etcd_id_file()).ok();
        Self {
            has_keys: machine.has_keys(),
            has_etcd,
            etcd_id: etcd_id.filter(|it| has_etcd && !it.is_empty()),
            abandoned_etcd_ids: machine.abandoned_etcd_ids(),
        }
    }
}

/// What the hosts have on their disks, as far as they have answered, in the order of the list.
#[derive(Debug)]
pub(crate) struct Survey(pub(crate) Vec<(String, Result<MachineData, StateError>)>);

impl Survey {
    /// Asks all hosts.
    pub(crate) async fn take(machine: &Machine) -> Self {
        Self::take_among(machine, &machine.cluster.hosts).await
    }

    /// Asks these hosts, one of which is this machine. It may not reach its own listed address, so it looks at its disk instead.
    pub(crate) async fn take_among(machine: &Machine, hosts: &[String]) -> Self {
        let others = hosts.iter().filter(|it| **it != machine.host).cloned();
        let answers = ask(others, machine.cluster.ports.server, &machine.secret).await;
        let mut data =
            Vec::from_iter(answers.into_iter().map(|(host, it)| (host, it.map(|it| it.data))));
        let position = hosts.iter().position(|it| *it == machine.host).unwrap_or_default();
        data.insert(position, (machine.host.clone(), Ok(MachineData::of(machine))));
        Self(data)
    }

    /// Returns the hosts that have answered with such data.
    pub(crate) fn hosts_with(&self, is_wanted: impl Fn(&MachineData) -> bool) -> Vec<&str> {
        let hosts = self.0.iter().filter(|(_, answer)| answer.as_ref().is_ok_and(&is_wanted));
        hosts.map(|(host, _)| host.as_str()).collect()
    }

    /// Returns the first host that has answered that it has keys.
    pub(crate) fn host_with_keys(&self) -> Option<&str> {
        self.hosts_with(|it| it.has_keys).first().copied()
    }

    /// Returns the host that has abandoned the etcd of a machine with this data.
    pub(crate) fn abandoner_of(&self, data: &MachineData) -> Option<&str> {
        let id = data.etcd_id.as_ref()?;
        self.hosts_with(|it| it.abandoned_etcd_ids.contains(id)).first().copied()
    }

    /// Returns the error for the first host that has another secret than this machine.
    pub(crate) fn secret_mismatch(&self) -> Option<String> {
        let (host, _) = self.0.iter().find(|it| it.1 == Err(StateError::WrongSecret))?;
        Some(StateError::WrongSecret.describe(host))
    }

    /// Checks that every host has answered, as a new cluster requires. The error names the others, with the remedy.
    pub(crate) fn require_all_answers(&self) -> Result<(), String> {
        let errors = self.0.iter().filter_map(|(host, it)| Some(it.as_ref().err()?.describe(host)));
        match Vec::from_iter(errors).join("; ") {
            errors if errors.is_empty() => Ok(()),
            errors => Err(format!(
                "this machine has found no running cluster, and a new cluster forms only when every host answers that it is empty: {errors}"
            )),
        }
    }
}

/// The answer of a machine.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MachineState {
    data: MachineData,
    problems: BTreeSet<String>,
    /// One proof for each line of the secret.
    proofs: Vec<String>,
}

impl MachineState {
    /// Returns a line for each problem of the machine `host`.
    fn describe(&self, host: &str) -> impl Iterator<Item = String> {
        self.problems.iter().map(move |it| format!("{host}: {}", it.replace(char::is_control, " ")))
    }
}

/// Why a machine's state is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum StateError {
    /// No `annulet server` answers on this port.
    Unreachable { port: u16 },
    /// The answer has no valid proof.
    WrongSecret,
}

impl StateError {
    /// Returns a sentence about the machine `host`, with the remedy.
    pub(crate) fn describe(&self, host: &str) -> String {
        match self {
            Self::Unreachable { port } => format!(
                "{host} does not answer on port {port}; check that \"annulet server\" runs there, and that no firewall is in the way"
            ),
            Self::WrongSecret => format!(
                "{host} has another cluster secret than this machine; copy the same directory of \"annulet init\" to all machines, and restart them"
            ),
        }
    }
}

/// The present problem of each process of this machine. Clones share the problems.
#[derive(Debug, Clone, Default)]
pub(crate) struct Problems(Arc<Mutex<BTreeMap<&'static str, String>>>);

impl Problems {
    /// Notes why a process does not run, and logs that unless it is known.
    pub(crate) fn report(&self, process: &'static str, problem: String) {
        let mut problems = self.lock();
        let is_new = problems.values().all(|known| *known != problem);
        problems.insert(process, problem.clone());
        drop(problems);
        if is_new {
            tracing::warn!("{problem}");
        }
    }

    /// Notes a wait that is usually short, without logging it.
    pub(crate) fn note(&self, process: &'static str, wait: &str) {
        self.lock().insert(process, wait.to_owned());
    }

    pub(crate) fn clear(&self, process: &'static str) {
        self.lock().remove(process);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Answers for this machine until the returned value is dropped.
///
/// # Errors
/// When the port cannot be opened.
pub(crate) fn serve(machine: Arc<Machine>, problems: Problems) -> io::Result<watch::Sender<bool>> {
    let port = tcp::reserve(&machine.listen(machine.cluster.ports.server))?;
    let (handle, stop) = watch::channel(false);
    http::serve(port, &TlsContext::default(), stop, move |path| {
        let (nonce, proof) = path.strip_prefix("/state/")?.split_once('/')?;
        let is_valid = |it: &String| constant_time_eq(it.as_bytes(), proof.as_bytes());
        let mut state = MachineState {
            data: MachineData::of(&machine),
            problems: BTreeSet::new(),
            proofs: Vec::new(),
        };
        if request_proofs(&machine.secret, nonce).iter().any(is_valid) {
            state.problems.extend(problems.lock().values().cloned());
        }
        state.proofs = answer_proofs(&machine.secret, &machine.host, &state, nonce);
        serde_json::to_string(&state).ok().map(http::Response::ok)
    })?;
    Ok(handle)
}

fn request_proofs(secret: &Secret, nonce: &str) -> Vec<String> {
    secret.fingerprints(&format!("machine state request {nonce}"))
}

fn answer_proofs(secret: &Secret, host: &str, state: &MachineState, nonce: &str) -> Vec<String> {
    let MachineData { has_keys, has_etcd, etcd_id, abandoned_etcd_ids } = &state.data;
    let content = serde_json::json!([
        nonce,
        host,
        has_keys,
        has_etcd,
        etcd_id,
        abandoned_etcd_ids,
        state.problems
    ]);
    secret.fingerprints(&format!("machine state answer {content}"))
}

/// Asks these hosts at once, and returns their answers in the same order.
pub(crate) async fn ask(
    hosts: impl IntoIterator<Item = String>,
    port: u16,
    secret: &Secret,
) -> Vec<(String, Result<MachineState, StateError>)> {
    let start = |host: String| (host.clone(), tokio::spawn(ask_one(host, port, secret.clone())));
    let mut answers = Vec::new();
    for (host, task) in Vec::from_iter(hosts.into_iter().map(start)) {
        let answer = task.await.unwrap_or(Err(StateError::Unreachable { port }));
        answers.push((host, answer));
    }
    answers
}

async fn ask_one(host: String, port: u16, secret: Secret) -> Result<MachineState, StateError> {
    let nonce = format!("{:032x}", random::u128());
    let request = async {
        let mut stream = tcp::connect(&with_port(&host, port), TIMEOUT).await?;
        let proof = request_proofs(&secret, &nonce).swap_remove(0);
        stream.write_all(format!("GET /state/{nonce}/{proof} HTTP/1.0\r\n\r\n").as_bytes()).await?;
        let mut response = String::new();
        stream.take(ANSWER_BYTES_MAX).read_to_string(&mut response).await?;
        let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        Ok(serde_json::from_str(body)?)
    };
    // All failures have one text, because they alternate while a machine is down, and each new text is logged.
    let answer = tokio::time::timeout(TIMEOUT, request).await;
    let Ok(io::Result::<MachineState>::Ok(state)) = answer else {
        return Err(StateError::Unreachable { port });
    };
    match answer_proofs(&secret, &host, &state, &nonce).iter().any(|it| state.proofs.contains(it)) {
        true => Ok(state),
        false => Err(StateError::WrongSecret),
    }
}

/// Returns the problems of the machines whose NameNodes are not among those that run. A machine that is slow to answer is left out.
pub(crate) async fn problems_of_others(cluster: &ClusterConfig, running: &[String]) -> Vec<String> {
    let Ok(secret) = Secret::from_file(&cluster.secret_file) else { return Vec::new() };
    let is_missing = |host: &&String| !running.contains(&with_port(host, cluster.ports.namenode));
    let problems_of = async |host: &String| {
        let state = ask_one(host.clone(), cluster.ports.server, secret.clone());
        let state = tokio::time::timeout(TIMEOUT / 4, state).await.ok()?.ok()?;
        Some(Vec::from_iter(state.describe(host)))
    };
    let answers = join_all(cluster.namenode_hosts().iter().filter(is_missing).map(problems_of));
    answers.await.into_iter().flatten().flatten().collect()
}

/// Returns lines that say why NameNodes are missing, from the states of their machines.
pub(crate) async fn describe_machines(cluster: &ClusterConfig) -> String {
    let secret = match Secret::from_file(&cluster.secret_file) {
        Ok(secret) => secret,
        Err(error) => return error.to_string(),
    };
    let answers = ask(cluster.namenode_hosts().to_vec(), cluster.ports.server, &secret).await;
    let mut lines = Vec::new();
    for (host, answer) in &answers {
        match answer {
            Err(error) => lines.push(format!("  - {}", error.describe(host))),
            Ok(state) if state.problems.is_empty() => lines.push(format!("  - {host} runs")),
            Ok(state) => lines.extend(state.describe(host).map(|it| format!("  - {it}"))),
        }
    }
    let states =
        Vec::from_iter(answers.iter().filter_map(|(host, it)| Some((host, it.as_ref().ok()?))));
    let members = Vec::from_iter(states.iter().filter(|it| it.1.data.etcd_id.is_some()));
    let has_wrong_secret = answers.iter().any(|it| matches!(it.1, Err(StateError::WrongSecret)));
    let hosts_with_keys = states.iter().filter(|it| it.1.data.has_keys).count();
    if let [(survivor, state)] = members[..]
        && state.data.has_keys
        && hosts_with_keys == 1
        && !has_wrong_secret
    {
        lines.push(format!(
            "Two of these three machines must run with their data. If the other two are lost for good, run \"annulet recover\" on {survivor}."
        ));
    }
    // Any other problem has its own advice.
    let mut problems = states.iter().flat_map(|it| &it.1.problems);
    if states.len() == answers.len() && problems.all(|it| it.starts_with(ETCD_WAITS)) {
        let Ports { namenode, etcd_client, etcd_peer, .. } = cluster.ports;
        lines.push(format!("If this lasts, check that no firewall blocks the ports {namenode}, {etcd_client} and {etcd_peer}."));
    }
    lines.push(
        "With the Debian package, \"journalctl -u annulet\" shows a machine's log.".to_owned(),
    );
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The proofs were computed with Python's `hmac`. They must never change (docs/internals/namenode.md#versions).
    #[test]
    fn a_machine_of_the_first_release_is_understood() {
        let secret = Secret::new("0123456789abcdef").expect("a secret");
        assert_eq!(
            request_proofs(&secret, "7"),
            ["753dbfe5aa563993399d6b0d906bdbf8e01aebd0780b1d592330c27cf672f5b7"]
        );
        let answer = r#"{
            "data": {"has_keys": true, "has_etcd": false, "etcd_id": "e1", "abandoned_etcd_ids": ["e0"]},
            "problems": ["p"],
            "proofs": ["993a13e8849771f3d7407f3e3b525487265e3324af00b367d1315ac61766c8ec"]
        }"#;
        let state: MachineState = serde_json::from_str(answer).expect("an answer");
        assert_eq!(answer_proofs(&secret, "a", &state, "7"), state.proofs);
    }
}
