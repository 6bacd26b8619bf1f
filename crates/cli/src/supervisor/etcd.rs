//! Makes this machine a member of etcd.
//!
//! A machine with etcd's data simply starts. Without it, the machine *joins*: it removes the member whose place it takes, and adds
//! itself as a learner. A learner gets its vote only when it has caught up, and etcd has at most one. So a join that fails costs no
//! quorum, and machines join one at a time. A new machine and a replaced one take the same path.
//! Only the first member of a cluster *founds* etcd instead.
//!
//! Invariant: there is one etcd. Only the first host founds it, and only when every host has proved that it has no data of etcd.
//! The exception is `annulet recover`, by which an operator says that the other members are gone. If they return nevertheless, they
//! learn from the machine that has recovered that their etcd is abandoned, and stop.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use annulet_namenode::RemoteError;
use annulet_namenode::etcd::{EtcdMember, EtcdRole, Gateway};
use annulet_net::{random, task};

use super::child::ChildCommand;
use super::etcd_program::EtcdProgram;
use super::machine::Machine;
use super::machine_state::{self, MachineData, Problems, Survey};
use crate::certificates::{CertificateKey, PERMANENT_DAYS};
use crate::config::with_port;
use crate::error::{CliError, CliResult, cannot_write};

/// How often a member that has started asks for its vote.
const VOTE_INTERVAL: Duration = Duration::from_millis(100);
/// How often a member checks that its etcd is not abandoned.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);

/// This machine's member of etcd.
pub(crate) struct LocalEtcd {
    machine: Arc<Machine>,
    program: EtcdProgram,
    ca_file: PathBuf,
    cert_file: PathBuf,
    /// Whether `annulet recover` has asked for a new etcd, which has no data yet.
    is_recovering: Cell<bool>,
}

impl LocalEtcd {
    /// Finds the program, and writes this machine's certificates.
    ///
    /// All machines have the same `etcd.key`, and each uses it to issue a certificate for its own address. So these certificates need
    /// no renewal, also not for a new address, and no certificate of an application gives access to etcd.
    ///
    /// # Errors
    /// When etcd is missing or too old, or a file cannot be used.
    pub(crate) fn prepare(machine: Arc<Machine>) -> CliResult<Self> {
        let program = EtcdProgram::find()?;
        let key = CertificateKey::read(&machine.cluster.etcd_key_file).map_err(|error| {
            CliError::Usage(format!("{error}; copy the whole directory of \"annulet init\""))
        })?;
        let names = vec![machine.host.clone(), machine.local_ip().to_string()];
        let ca_file = machine.path("etcd-ca.crt");
        let cert_file = machine.path("etcd.crt");
        for (path, content) in [
            (&ca_file, key.ca_certificate()?),
            (&cert_file, key.issue(&key, names, PERMANENT_DAYS)?),
        ] {
            fs::write(path, content).map_err(|error| cannot_write(path, &error))?;
        }
        Ok(Self { machine, program, ca_file, cert_file, is_recovering: Cell::new(false) })
    }

    /// Returns the flags with which the NameNode reaches this member.
    pub(crate) fn namenode_flags(&self) -> Vec<(&'static str, Option<String>)> {
        let path = |path: &PathBuf| Some(path.display().to_string());
        vec![
            ("etcd", Some(self.machine.local_address(self.machine.cluster.ports.etcd_client))),
            ("etcd-ca-cert-file", path(&self.ca_file)),
            ("etcd-cert-file", path(&self.cert_file)),
            ("etcd-key-file", path(&self.machine.cluster.etcd_key_file)),
        ]
    }

    /// Returns the command that starts this member, after it has joined if that is needed.
    ///
    /// # Errors
    /// What this machine waits for. The caller tries again.
    pub(crate) async fn next_command(&self) -> Result<ChildCommand, String> {
        let machine = &self.machine;
        if machine.has_etcd_data() {
            self.is_recovering.set(false);
            return Ok(self.command(Vec::new()));
        }
        // A start that has failed halfway leaves files without a log, which belong to no member.
        let _ = fs::remove_dir_all(machine.path("etcd/member"));
        let _ = fs::remove_file(machine.etcd_id_file());
        if self.is_recovering.get() {
            return Ok(self.founding_command());
        }
        let survey = Survey::take(machine).await;
        match plan(&machine.host, machine.has_namenode_file(), &survey)? {
            EtcdStart::Found => {
                tracing::info!("no host has data of etcd, so this machine begins a new etcd");
                Ok(self.founding_command())
            }
            EtcdStart::Join(members) => {
                let mut errors = Vec::new();
                for host in members {
                    let address = with_port(host, machine.cluster.ports.etcd_client);
                    let joined = match self.request(address, Gateway::cluster_version).await {
                        Ok(version) => {
                            // A learner that cannot start would keep all other machines from joining.
                            self.program.check_can_join(host, &version)?;
                            self.join_through(host).await
                        }
                        Err(error) => Err(self.describe_refusal(host, error)),
                    };
                    match joined {
                        Ok(command) => return Ok(command),
                        Err(error) => errors.push(error),
                    }
                }
                Err(format!("this machine cannot join etcd yet: {}", errors.join("; ")))
            }
        }
    }

    /// Returns what to do about the `problem` with which etcd has ended.
    pub(crate) fn advice(&self, problem: &str) -> String {
        let data = self.machine.path("etcd");
        let data = data.display();
        let has = |texts: &[&str]| texts.iter().any(|it| problem.contains(it));
        if has(&["no space left", "quota exceeded"]) {
            format!("Free some space on the disk of {data}, and etcd starts by itself.")
        } else if has(&["permission denied", "read-only file system"]) {
            format!("Make {data} writable for the user who runs annulet.")
        } else if has(&["downgrade", "schema"]) {
            "A newer etcd has written this data; install that version again.".to_owned()
        } else if has(&["address already in use"]) {
            "Stop the program that uses this port, which \"ss -ltnp\" shows.".to_owned()
        } else if has(&["environment variable", "failed to verify flags"]) {
            "Correct or remove the variable that begins with ANNULET_ETCD__.".to_owned()
        } else if self.machine.has_etcd_data() {
            format!(
                "If this machine was replaced, drain it and switch it off. If etcd's data is damaged on this machine only, move {data} away."
            )
        } else {
            format!("Check that no firewall blocks port {}.", self.machine.cluster.ports.etcd_peer)
        }
    }

    /// Moves etcd's data aside for `annulet recover`, so that the next command founds a new etcd. etcd must not be running.
    ///
    /// # Errors
    /// When the directory cannot be moved.
    pub(crate) fn begin_recovery(&self) -> Result<(), String> {
        let machine = &self.machine;
        let MachineData { has_etcd, etcd_id, .. } = MachineData::of(machine);
        let aside =
            machine.abandoned_etcd_dir(&etcd_id.unwrap_or_else(|| format!("{:x}", random::u64())));
        if has_etcd {
            fs::rename(machine.path("etcd"), &aside).map_err(|error| {
                format!("cannot move etcd's data to {}: {error}", aside.display())
            })?;
        }
        self.is_recovering.set(true);
        Ok(())
    }

    /// Returns the command that begins a new etcd with this machine as its only member.
    fn founding_command(&self) -> ChildCommand {
        let host = &self.machine.host;
        self.command(vec![
            format!("--initial-cluster={host}={}", self.peer_url(host)),
            "--initial-cluster-state=new".to_owned(),
            // etcd derives its ids from the token, and the members of an earlier etcd must not be taken for members of this one.
            format!("--initial-cluster-token={:032x}", random::u128()),
        ])
    }

    /// Waits until another machine has abandoned this machine's etcd, which means that `annulet recover` has given this machine up.
    /// Returns the error with which the server stops. Meanwhile, it reports a machine with another secret.
    pub(crate) async fn superseded(&self, problems: &Problems) -> CliError {
        let machine = &self.machine;
        loop {
            let survey = Survey::take_among(machine, machine.cluster.namenode_hosts()).await;
            match survey.secret_mismatch() {
                Some(mismatch) => problems.report("secret", mismatch),
                None => problems.clear("secret"),
            }
            if let Some(host) = survey.abandoner_of(&MachineData::of(machine)) {
                return CliError::Usage(format!(
                    "\"annulet recover\" on {host} has given this machine up; move {} away, and start this machine again as an empty one",
                    machine.cluster.data_dir.display()
                ));
            }
            tokio::time::sleep(SURVEY_INTERVAL).await;
        }
    }

    /// Waits until this machine's running member has a vote, and asks the other members for one while it is a learner.
    pub(crate) async fn until_voting(&self) {
        let Machine { cluster, host, .. } = &*self.machine;
        let local = self.machine.local_address(cluster.ports.etcd_client);
        loop {
            match self.request(local.clone(), Gateway::role).await {
                Ok(EtcdRole::Voter { cluster_id }) => return self.record_vote(&cluster_id),
                Ok(EtcdRole::Learner { member_id: id }) => {
                    for other in cluster.namenode_hosts().iter().filter(|it| *it != host) {
                        let id = id.clone();
                        let address = with_port(other, cluster.ports.etcd_client);
                        if self.request(address, move |it| it.promote_learner(&id)).await.is_ok() {
                            tracing::info!("this machine has a vote in etcd");
                            break;
                        }
                    }
                }
                // etcd is starting, or has no quorum.
                Err(_) => {}
            }
            tokio::time::sleep(VOTE_INTERVAL).await;
        }
    }

    fn record_vote(&self, cluster_id: &str) {
        // Other machines can join from now on, so a later loss of the data must not found another etcd.
        self.is_recovering.set(false);
        let path = self.machine.etcd_id_file();
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(cluster_id.as_bytes()).and_then(|()| file.sync_all())
        };
        if MachineData::of(&self.machine).etcd_id.as_deref() != Some(cluster_id)
            && let Err(error) = write()
        {
            tracing::warn!("cannot write {}: {error}", path.display());
        }
    }

    /// Sends a request to the member at `address`, on a thread that may block.
    async fn request<T: Send + 'static>(
        &self,
        address: String,
        call: impl FnOnce(&Gateway) -> Result<T, RemoteError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        let config = annulet_namenode::Config {
            etcd: Some(address),
            etcd_ca_cert_file: Some(self.ca_file.clone()),
            etcd_cert_file: Some(self.cert_file.clone()),
            etcd_key_file: Some(self.machine.cluster.etcd_key_file.clone()),
            // A request may take half of this time.
            etcd_lease_s: 6,
            is_supervised: true,
            ..Default::default()
        };
        let etcd =
            Gateway::new(&config).map_err(|it| RemoteError::Misconfigured(it.to_string()))?;
        let outcome = task::spawn_on_disk(move || call(&etcd)).await;
        outcome.unwrap_or_else(|error| Err(RemoteError::Unavailable(error.to_string())))
    }

    /// Makes this machine a learner by requests to the member on `host`. After a failure at any step, the next attempt starts over.
    async fn join_through(&self, host: &str) -> Result<ChildCommand, String> {
        let cluster = &self.machine.cluster;
        let address = || with_port(host, cluster.ports.etcd_client);
        let refused = |error| self.describe_refusal(host, error);
        let members = self.request(address(), Gateway::members).await.map_err(refused)?;

        let own_url = self.peer_url(&self.machine.host);
        let listed = Vec::from_iter(cluster.namenode_hosts().iter().map(|it| self.peer_url(it)));
        // A member at this address has lost its disk, and with it its votes. It must not return under the same id.
        let is_replaced =
            |it: &EtcdMember| it.peer_url == own_url || !listed.contains(&it.peer_url);
        let (replaced, kept): (Vec<_>, Vec<_>) = members.into_iter().partition(is_replaced);
        // This machine's list of hosts may be out of date, so it removes no member whose machine still runs.
        let others = replaced.iter().filter(|it| it.peer_url != own_url).filter_map(|it| {
            let (host, _port) = it.peer_url.strip_prefix("https://")?.rsplit_once(':')?;
            Some(host.trim_matches(['[', ']']).to_owned())
        });
        let answers = machine_state::ask(others, cluster.ports.server, &self.machine.secret).await;
        if let Some((running, _)) = answers.iter().find(|(_, answer)| answer.is_ok()) {
            return Err(format!(
                "{running} is a member of etcd, but is not among the first three hosts in this machine's file; stop {running} if it was replaced, and otherwise copy the current file to this machine"
            ));
        }
        for member in replaced {
            let url = member.peer_url.clone();
            self.request(address(), move |it| it.remove_member(&member)).await.map_err(refused)?;
            tracing::info!("removed the lost member {url} from etcd");
        }
        let url = own_url.clone();
        self.request(address(), move |it| it.add_learner(&url)).await.map_err(refused)?;
        tracing::info!("this machine is added to etcd");
        let is_member = |url: &String| *url == own_url || kept.iter().any(|it| it.peer_url == *url);
        let hosts = cluster.namenode_hosts().iter().zip(&listed).filter(|(_, url)| is_member(url));
        let list = Vec::from_iter(hosts.map(|(host, url)| format!("{host}={url}"))).join(",");
        Ok(self.command(vec![
            format!("--initial-cluster={list}"),
            "--initial-cluster-state=existing".to_owned(),
        ]))
    }

    /// Returns why the member on `host` does not let this machine join, with the remedy.
    fn describe_refusal(&self, host: &str, error: RemoteError) -> String {
        let cluster = &self.machine.cluster;
        match error {
            RemoteError::Misconfigured(text) if text.starts_with("TLS") => format!(
                "etcd on {host} refuses this machine's etcd.key; copy the same directory of \"annulet init\" to all machines"
            ),
            RemoteError::Unavailable(text) if text.contains("no leader") => format!(
                "etcd on {host} has no quorum; start the other machines, or if they are lost for good, run \"annulet recover\" on {host}"
            ),
            RemoteError::Unavailable(text) if text.starts_with("cannot reach") => format!(
                "etcd on {host} does not answer; check that no firewall blocks the ports {} and {}",
                cluster.ports.etcd_client, cluster.ports.etcd_peer
            ),
            RemoteError::Unavailable(text)
                if text.contains("unhealthy") || text.contains("not enough started") =>
            {
                format!(
                    "etcd on {host} accepts a new member only after all its members have been connected for 5 s"
                )
            }
            RemoteError::Misconfigured(text) if text.contains("learner") => {
                format!("etcd on {host} waits until another machine has finished joining")
            }
            error => error.to_string(),
        }
    }

    fn peer_url(&self, host: &str) -> String {
        format!("https://{}", with_port(host, self.machine.cluster.ports.etcd_peer))
    }

    fn command(&self, mut arguments: Vec<String>) -> ChildCommand {
        let Machine { cluster, host, .. } = &*self.machine;
        let listen = |port| format!("https://{}", self.machine.listen(port));
        arguments.extend([
            format!("--name={host}"),
            format!("--data-dir={}", self.machine.path("etcd").display()),
            format!("--listen-client-urls={}", listen(cluster.ports.etcd_client)),
            format!(
                "--advertise-client-urls=https://{}",
                with_port(host, cluster.ports.etcd_client)
            ),
            format!("--listen-peer-urls={}", listen(cluster.ports.etcd_peer)),
            format!("--initial-advertise-peer-urls={}", self.peer_url(host)),
        ]);
        // With a trusted CA, etcd requires a certificate of every client and every other member.
        for side in ["", "peer-"] {
            arguments.extend([
                format!("--{side}trusted-ca-file={}", self.ca_file.display()),
                format!("--{side}cert-file={}", self.cert_file.display()),
                format!("--{side}key-file={}", cluster.etcd_key_file.display()),
            ]);
        }
        self.program.command(arguments)
    }
}

/// How a machine without etcd's data becomes a member.
#[derive(Debug, PartialEq, Eq)]
enum EtcdStart<'a> {
    Found,
    /// It joins through one of these hosts.
    Join(Vec<&'a str>),
}

/// Decides how the machine `own_host` becomes a member. The error says what it waits for.
fn plan<'a>(
    own_host: &str,
    has_namenode_file: bool,
    survey: &'a Survey,
) -> Result<EtcdStart<'a>, String> {
    let members = survey.hosts_with(|it| it.has_etcd && survey.abandoner_of(it).is_none());
    if !members.is_empty() {
        return Ok(EtcdStart::Join(members));
    }
    survey.require_all_answers()?;
    let first = &survey.0[0].0;
    match survey.host_with_keys() {
        None if first == own_host => Ok(EtcdStart::Found),
        None => Err(format!("all hosts are empty; waiting for {first} to begin the cluster")),
        // The cluster has grown to three machines. The NameNode copies its file into etcd.
        Some(_) if first == own_host && has_namenode_file => Ok(EtcdStart::Found),
        Some(host) => Err(format!(
            "{host} has keys, but no host has data of etcd. If the keys are from another cluster, move that machine's data directory away. \
             If the cluster is growing to three machines, restart {first} with the new file. If etcd's data is lost, run \"annulet recover\" on one of the first three hosts"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::machine_state::StateError;
    use super::*;

    /// Returns a survey of the hosts a, b, c and so on. A host is `e`mpty, has `k`eys, is a `m`ember of etcd, or is `s`ilent.
    fn survey_of(states: &str) -> Survey {
        let answer = |state| match state {
            's' => Err(StateError::Unreachable { port: 1 }),
            _ => Ok(MachineData {
                has_keys: state == 'k',
                has_etcd: state == 'm',
                ..Default::default()
            }),
        };
        Survey(('a'..).map(String::from).zip(states.chars().map(answer)).collect())
    }

    #[test]
    fn only_the_first_host_founds_etcd_and_only_if_every_host_is_empty() {
        for code in 0..256 {
            let states =
                String::from_iter([0, 2, 4, 6].map(|it| ['e', 'k', 'm', 's'][(code >> it) % 4]));
            for host in ["a", "b", "c"] {
                let founds = plan(host, false, &survey_of(&states)) == Ok(EtcdStart::Found);
                assert_eq!(founds, host == "a" && states == "eeee", "{states}");
            }
        }
    }

    #[test]
    fn a_cluster_that_grows_to_three_machines_founds_etcd_unless_one_may_exist() {
        assert_eq!(plan("a", true, &survey_of("kke")), Ok(EtcdStart::Found));
        assert_eq!(plan("a", true, &survey_of("ksm")), Ok(EtcdStart::Join(vec!["c"])));
        assert!(plan("a", true, &survey_of("kse")).unwrap_err().contains("b does not answer"));
    }

    #[test]
    fn no_machine_joins_an_abandoned_etcd() {
        let mut survey = survey_of("emm");
        survey.0[1].1.as_mut().unwrap().etcd_id = Some("1".to_owned());
        survey.0[2].1.as_mut().unwrap().abandoned_etcd_ids = vec!["1".to_owned()];
        assert_eq!(plan("a", false, &survey), Ok(EtcdStart::Join(vec!["c"])));
    }
}
