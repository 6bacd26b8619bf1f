//! `annulet init`, `server`, `renew` and `recover`, with a real etcd. Machine N is the address 127.0.0.N.
//!
//! `scripts/checks/package machines` has the faults that need network namespaces.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tempfile::TempDir;

use crate::support::cluster::text;
use crate::support::ports::PortRange;
use crate::support::process::{self, Process};
use crate::support::{Client, Value, etcd, tls, wait};

const PATIENCE: Duration = Duration::from_secs(120);
const SURVIVES: &str = "survives the loss of any one machine";
const KEYS: usize = 600;

/// The directory of `annulet init`, and the machines that run.
struct Machines {
    servers: BTreeMap<u8, Process>,
    directory: TempDir,
    ports: PortRange,
}

impl Machines {
    /// Runs `annulet init` for these machines, with further options.
    fn init(machines: &[u8], options: &[&str]) -> Self {
        let directory = TempDir::new().expect("a temporary directory");
        let cluster = Self { servers: BTreeMap::new(), directory, ports: PortRange::take() };
        let hosts = Vec::from_iter(machines.iter().map(|it| host(*it)));
        let hosts = Vec::from_iter(hosts.iter().map(String::as_str));
        cluster.succeed(&[&["init"], options, &hosts].concat());
        cluster.edit("\nport = 7001", &format!("\nport = {}", cluster.port()));
        cluster.edit("sentinel_port = 26379", "sentinel_port = 0");
        cluster.edit("dashboard_port = 7100", "dashboard_port = 0\nthreads = 1");
        let program = etcd::program();
        let program = std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default())
            .map(|folder| folder.join(&program))
            .find(|path| path.exists());
        let program = program.expect("etcd is missing; scripts/test installs it");
        std::os::unix::fs::symlink(program, cluster.path("etcd")).expect("a link");
        cluster
    }

    /// Starts three machines without TLS, and writes keys.
    fn three() -> Self {
        let mut cluster = Self::init(&[2, 3, 4], &["--no-tls"]);
        (2..=4).for_each(|machine| cluster.start(machine));
        cluster.wait_until_whole();
        assert_eq!(cluster.increment(2), [1; KEYS]);
        cluster
    }

    fn port(&self) -> u16 {
        self.ports.base + 1
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn edit(&self, old: &str, new: &str) {
        let path = self.path("annulet-cluster/annulet.toml");
        let content = fs::read_to_string(&path).expect("the file of init");
        assert!(content.contains(old), "{content}");
        fs::write(path, content.replace(old, new)).expect("written");
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = process::annulet();
        command.args(arguments).current_dir(self.directory.path()).env("PATH", self.path(""));
        command.env("ANNULET_CONFIG", "annulet-cluster/annulet.toml");
        command
    }

    /// Returns a command as it runs on a machine.
    fn on(&self, machine: u8, arguments: &[&str]) -> Command {
        let mut command = self.command(arguments);
        command.args(["--host", &host(machine), "--data-dir", &format!("data-{machine}")]);
        command
    }

    #[track_caller]
    fn succeed(&self, arguments: &[&str]) -> String {
        let output = output(&mut self.command(arguments));
        assert!(output.status.success(), "{}", text(&output));
        text(&output)
    }

    fn start(&mut self, machine: u8) {
        let mut command = self.on(machine, &["server"]);
        // etcd would obey these variables.
        command.env("ETCD_NAME", "other").env("ETCD_CONFIG_FILE", "/nowhere");
        let server = Process::spawn(self.directory.path(), &host(machine), &mut command);
        self.servers.insert(machine, server);
    }

    /// Kills `annulet server`, and waits until its children have followed.
    fn kill(&mut self, machine: u8) {
        let children = self.children(machine);
        self.servers.remove(&machine);
        wait::until("no child is left", PATIENCE, || children.values().all(has_ended));
    }

    /// Stops `annulet server` as a service manager does.
    fn stop(&mut self, machine: u8) {
        let mut server = self.servers.remove(&machine).expect("it runs");
        server.signal(Signal::TERM);
        assert!(server.wait_for_exit(PATIENCE).success());
    }

    /// Replaces etcd by a script that only reports a version.
    fn fake_etcd_version(&self, version: &str) {
        fs::remove_file(self.path("etcd")).expect("a link");
        // A shell writes the script, because a child of another test could inherit a file that this process has open for writing.
        let script = format!("#!/bin/sh\necho etcd Version: {version}");
        let mut shell = Command::new("sh");
        shell
            .args(["-c", "echo \"$0\" >etcd && chmod +x etcd", &script])
            .current_dir(self.path(""));
        assert!(output(&mut shell).status.success());
    }

    /// Returns the names in a machine's directory of backups.
    fn backups(&self, machine: u8) -> Vec<String> {
        let files =
            fs::read_dir(self.path(&format!("data-{machine}/backups"))).into_iter().flatten();
        files.flatten().map(|it| it.file_name().to_string_lossy().into_owned()).collect()
    }

    fn wipe(&mut self, machine: u8) {
        self.kill(machine);
        fs::remove_dir_all(self.path(&format!("data-{machine}"))).expect("a data directory");
    }

    /// Returns the id of the latest process of each child, by its name.
    fn children(&self, machine: u8) -> BTreeMap<String, u32> {
        let child = |line: &str| {
            let (name, pid) = line.split_once(" started ")?.1.split_once(" as process ")?;
            Some((name.to_owned(), pid.parse().ok()?))
        };
        self.servers[&machine].log().lines().filter_map(child).collect()
    }

    /// Waits until the output of `annulet status` has all these parts.
    #[track_caller]
    fn wait_for_status(&self, parts: &[&str]) {
        wait::until(&parts.join(" and "), PATIENCE, || {
            let status = text(&output(&mut self.command(&["status"])));
            parts.iter().all(|part| status.contains(part))
        });
    }

    #[track_caller]
    fn wait_until_whole(&self) {
        let members = format!("{} members", self.servers.len());
        self.wait_for_status(&["\nsettled\n", &members, SURVIVES, ", 127.0.0."]);
    }

    fn leader(&self) -> u8 {
        let status = self.succeed(&["status"]);
        let leads = |it: &u8| status.contains(&format!("leader {}:", host(*it)));
        self.servers.keys().copied().find(leads).expect("a leader")
    }

    fn client(&self, machine: u8) -> Client {
        let ca = CertificateDer::from_pem_file(self.path("annulet-cluster/ca.crt"));
        let tls = ca.ok().map(|ca| Arc::new(tls::trusting(ca).with_no_client_auth()));
        let address = SocketAddr::from(([127, 0, 0, machine], self.port()));
        let mut client = Client::connect_to_with(address, tls);
        let password = fs::read_to_string(self.path("annulet-cluster/password")).expect("a file");
        assert_eq!(client.call(&["AUTH", password.trim()]), Value::ok());
        client
    }

    /// Increments a counter in many slots through a machine, and returns the new values.
    fn increment(&self, machine: u8) -> Vec<i64> {
        let keys = Vec::from_iter((0..KEYS).map(|it| format!("key:{it}")));
        let requests = Vec::from_iter(keys.iter().map(|key| vec!["INCR", key]));
        self.client(machine).pipeline(&requests).iter().map(Value::integer).collect()
    }
}

fn host(machine: u8) -> String {
    format!("127.0.0.{machine}")
}

fn output(command: &mut Command) -> Output {
    command.output().expect("it starts")
}

/// Returns whether a process is gone, or is a zombie that has no other threads and so has closed its files.
fn has_ended(pid: &u32) -> bool {
    let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else { return true };
    status.contains("State:\tZ") && status.contains("Threads:\t1\n")
}

fn command_line(pid: u32) -> String {
    fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default()
}

#[track_caller]
fn assert_fails(command: &mut Command, part: &str) {
    let output = output(command);
    assert!(!output.status.success() && text(&output).contains(part), "{}", text(&output));
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).expect("a directory").flatten().map(|it| it.path());
    paths.map(|path| (path.clone(), fs::read(path).expect("a file"))).collect()
}

#[test]
fn init_overwrites_nothing_and_keeps_the_key_of_the_ca_apart() {
    let cluster = Machines::init(&[2], &[]);
    let key_inside = ["init", "a", "--dir", "new", "--ca-key-file", "new/ca.key"];
    assert_fails(&mut cluster.command(&key_inside), "choose another place");
    assert!(!cluster.path("new").exists());

    let files = contents(&cluster.path("annulet-cluster"));
    let ca_key = fs::read(cluster.path("annulet-cluster-ca.key")).unwrap();
    assert!(files.values().all(|content| *content != ca_key));
    // Queues stay unevictable when a policy for the cache is added.
    let settings = fs::read_to_string(cluster.path("annulet-cluster/annulet.toml")).unwrap();
    assert!(settings.contains("\nunsharded_maxmemory_policy = \"noeviction\"\n"));
    assert!(!settings.contains("\nmaxmemory_policy"));
    cluster.succeed(&["init", "a", "--dir", "cache", "--pure-cache"]);
    let settings = fs::read_to_string(cluster.path("cache/annulet.toml")).unwrap();
    assert!(settings.contains("\nmaxmemory_policy = \"allkeys-lru\"\n"));
    assert!(settings.contains("\nsharded_databases = \"0\"\n"));
    let again = ["init", "a"];
    assert_fails(&mut cluster.command(&again), "nothing was written");
    let wrong_key = ["renew", "--add", "127.0.0.3", "--ca-key-file", "annulet-cluster/etcd.key"];
    assert_fails(&mut cluster.command(&wrong_key), "the nodes would refuse");
    assert_eq!(contents(&cluster.path("annulet-cluster")), files);
}

#[test]
fn a_machine_that_cannot_start_names_the_remedy() {
    let mut cluster = Machines::init(&[2, 3, 4], &[]);
    assert_fails(&mut cluster.on(5, &["server"]), "annulet renew --add 127.0.0.5");
    assert_fails(cluster.on(2, &["server"]).env("PATH", "/nowhere"), "apt-get install etcd-server");
    let old = Machines::init(&[2, 3, 4], &[]);
    old.fake_etcd_version("3.3.25");
    assert_fails(&mut old.on(2, &["server"]), "version 3.3.25, which is too old; install etcd 3.4");
    let other_program = TcpListener::bind((host(2), cluster.port() + 379)).unwrap();
    assert_fails(&mut cluster.on(2, &["server"]), "stop the process that uses the port");
    drop(other_program);

    cluster.start(2);
    wait::until("it has read its file", PATIENCE, || {
        cluster.servers[&2].log().contains("this machine is")
    });
    fs::write(cluster.path("other-secret"), "0123456789abcdef").unwrap();
    cluster.edit("\nreplicas", "\nsecret_file = '../other-secret'\nreplicas");
    cluster.start(3);
    cluster.wait_for_status(&["127.0.0.2 has another cluster secret", "copy the same directory"]);

    cluster.edit("\"127.0.0.4\"", "\"127.0.0.5\"");
    assert_fails(&mut cluster.on(5, &["server"]), "run \"annulet renew\"");
}

#[test]
fn the_commands_of_a_member_need_no_flags_and_a_host_joins_with_tls() {
    let mut cluster = Machines::init(&[2], &[]);
    fs::remove_file(cluster.path("etcd")).unwrap();
    cluster.start(2);
    cluster.succeed(&["status", "--wait", "--members", "1"]);
    cluster.succeed(&["backup", "empty.rdb"]);

    cluster.succeed(&["renew", "--add", "127.0.0.3"]);
    cluster.start(3);
    cluster.succeed(&["status", "--wait", "--members", "2"]);
    assert_eq!(Vec::from_iter(cluster.children(3).into_keys()), ["datanode"]);
    let secret = fs::read_to_string(cluster.path("annulet-cluster/password")).unwrap();
    assert!(cluster.children(2).values().all(|pid| !command_line(*pid).contains(secret.trim())));

    cluster.succeed(&["drain", &format!("127.0.0.3:{}", cluster.port())]);
    assert!(cluster.servers.get_mut(&3).unwrap().wait_for_exit(PATIENCE).success());
    assert_fails(&mut cluster.command(&["renew", "--remove", "127.0.0.2"]), "runs a NameNode");
    cluster.succeed(&["renew", "--remove", "127.0.0.3"]);
    assert_fails(&mut cluster.on(3, &["server"]), "127.0.0.3 is not listed");
}

#[test]
fn a_child_that_dies_is_restarted_and_a_stop_ends_the_children_in_order() {
    let mut cluster = Machines::three();
    let before = cluster.children(3);
    before.values().for_each(|pid| process::signal(*pid, Signal::KILL));
    wait::until("all three run again", PATIENCE, || {
        cluster.children(3).iter().all(|(name, pid)| before[name] != *pid)
    });
    cluster.wait_until_whole();
    assert_eq!(cluster.increment(3), [2; KEYS]);

    let children = cluster.children(3);
    let server = cluster.servers.get_mut(&3).unwrap();
    server.signal(Signal::TERM);
    assert!(server.wait_for_exit(PATIENCE).success());
    let log = server.log();
    assert!(log.rfind("datanode | ").unwrap() < log.rfind("SIGTERM: stopped;").unwrap(), "{log}");
    assert!(children.values().all(has_ended));
}

#[test]
fn clients_get_no_error_when_the_leaders_machine_stops_and_each_machine_can_be_wiped() {
    let mut cluster = Machines::three();
    for (round, machine) in (2..).zip([cluster.leader(), 3, 4, 2]) {
        // Paused processes close no connection, like a machine without power.
        cluster.children(machine).values().for_each(|pid| process::signal(*pid, Signal::STOP));
        assert_eq!(cluster.increment(if machine == 2 { 3 } else { 2 }), [round; KEYS]);
        cluster.wipe(machine);
        cluster.start(machine);
        cluster.wait_until_whole();
    }
}

#[test]
fn a_machine_with_another_address_takes_the_place_of_a_lost_one() {
    let mut cluster = Machines::three();
    cluster.succeed(&["renew", "--replace", "127.0.0.2=127.0.0.5"]);
    cluster.start(5);
    wait::until("the running member is kept", PATIENCE, || {
        cluster.servers[&5].log().contains("stop 127.0.0.2 if it was replaced")
    });
    cluster.kill(2);
    cluster.wait_until_whole();
    cluster.kill(3);
    assert_eq!(cluster.increment(5), [2; KEYS]);
}

#[test]
fn no_slot_waits_for_a_machine_that_was_stopped_and_replaced() {
    let mut cluster = Machines::init(&[2, 3, 4], &["--no-tls"]);
    cluster.edit("\nreplicas", "\nreplica_rebuild_delay = 3600000\nreplicas");
    (2..=4).for_each(|machine| cluster.start(machine));
    cluster.wait_until_whole();
    assert_eq!(cluster.increment(2), [1; KEYS]);
    cluster.stop(2);
    cluster.succeed(&["renew", "--replace", "127.0.0.2=127.0.0.5"]);
    cluster.start(5);
    cluster.wait_until_whole();
    assert_eq!(cluster.increment(5), [2; KEYS]);
}

#[test]
fn another_machine_continues_the_backups_and_an_unfinished_one_never_counts() {
    // The tests' client checks the certificate for this name.
    let mut cluster = Machines::init(&[2, 3, 4], &["--name", "127.0.0.1"]);
    let settings = "backup_interval = '2s'\nbackup_keep = 2\nbackup_user = 'saver'\nbackup_password_file = 'saver'";
    cluster.edit("# backup_interval = \"6h\"", settings);
    fs::write(cluster.path("annulet-cluster/saver"), "its password\n").unwrap();
    (2..=4).for_each(|machine| cluster.start(machine));
    cluster.wait_until_whole();
    assert_eq!(cluster.increment(2), [1; KEYS]);
    cluster.wait_for_status(&["see password_file and backup_user"]);
    let user = ["ACL", "SETUSER", "saver", "on", ">its password", "~*", "+@all"];
    assert_eq!(cluster.client(2).call(&user), Value::ok());
    let is_unfinished = |name: &String| name.starts_with(".unfinished");
    let mut seen = BTreeSet::new();
    let mut writer = 0;
    wait::until("a fourth backup is being written", PATIENCE, || {
        (2..=4).any(|machine| {
            let (unfinished, whole): (Vec<_>, Vec<_>) =
                cluster.backups(machine).into_iter().partition(is_unfinished);
            // The oldest one is deleted only after the new one has its name.
            assert!(whole.len() <= 3, "{whole:?}");
            seen.extend(whole);
            writer = machine;
            seen.len() > 3 && !unfinished.is_empty()
        })
    });
    cluster.kill(writer);
    let others = Vec::from_iter(cluster.servers.keys().copied());
    let node = format!("{}:{}", host(others[0]), cluster.port());
    wait::until("the backup of another machine is restored", PATIENCE, || {
        let status = text(&output(&mut cluster.command(&["status"])));
        let location = status.split("the last backup is ").find_map(|it| it.split_once(".rdb"));
        let Some((owner, path)) = location.and_then(|it| it.0.split_once(':')) else {
            return false;
        };
        let restore = ["restore", "--flush", "--node", &node, &format!("{path}.rdb")];
        owner != host(writer) && output(&mut cluster.command(&restore)).status.success()
    });
    assert_eq!(cluster.increment(others[0]), [2; KEYS]);

    for machine in others {
        let directory = cluster.path(&format!("data-{machine}/backups"));
        wait::until("a file takes the place of the directory", PATIENCE, || {
            let _ = fs::remove_dir_all(&directory);
            fs::write(&directory, "").is_ok()
        });
    }
    cluster.wait_for_status(&["no running machine has a backup", "has failed: cannot use"]);
    cluster.start(writer);
    wait::until("the unfinished file is removed", PATIENCE, || {
        !cluster.backups(writer).iter().any(is_unfinished)
    });
}

#[test]
fn a_password_file_may_come_from_any_editor_and_a_renewal_changes_the_serial_number() {
    let mut cluster = Machines::init(&[2], &[]);
    cluster.edit("# backup_interval", "backup_interval");
    let utf16 = |text: &str| {
        Vec::from_iter(format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes))
    };
    for name in ["annulet.toml", "secret", "password", "ca.crt", "node.key"] {
        let path = cluster.path(&format!("annulet-cluster/{name}"));
        fs::write(&path, utf16(&fs::read_to_string(&path).unwrap().replace('\n', "\r\n"))).unwrap();
    }
    let certificate = || {
        let der = CertificateDer::from_pem_file(cluster.path("annulet-cluster/node.crt")).unwrap();
        // The object identifier of the curve P-256.
        assert!(der.windows(8).any(|it| it == [0x2a, 0x86, 0x48, 0xce, 0x3d, 3, 1, 7]));
        // After the headers and the version.
        der[13..32].to_vec()
    };
    let serial_number = certificate();
    cluster.succeed(&["renew"]);
    assert_ne!(certificate(), serial_number);
    cluster.start(2);
    cluster.succeed(&["status", "--wait", "--members", "1"]);
    cluster.wait_for_status(&["the last backup is 127.0.0.2:"]);
    fs::write(cluster.path("annulet-cluster/password"), "one\ntwo\n").unwrap();
    assert_fails(&mut cluster.command(&["backup", "empty.rdb"]), "it has several lines");
}

#[test]
fn two_wiped_machines_wait_for_the_third_and_recover_continues_with_its_keys() {
    let mut cluster = Machines::three();
    assert_fails(&mut cluster.on(4, &["recover", "--yes"]), "the cluster has its majority");
    // A clean stop of all machines at once would hand slots over. A kill leaves them where they are.
    (2..=4).for_each(|machine| cluster.servers[&machine].signal(Signal::KILL));
    cluster.kill(4);
    for machine in [2, 3] {
        cluster.wipe(machine);
    }
    [2, 3].into_iter().for_each(|machine| cluster.start(machine));
    cluster.wait_for_status(&["every host answers that it is empty: 127.0.0.4 does not answer"]);
    assert!([2, 3].iter().all(|it| cluster.children(*it).is_empty()));

    cluster.start(4);
    cluster.wait_for_status(&["run \"annulet recover\" on 127.0.0.4"]);
    // Without a NameNode, the node goes on loading. Only its cluster port says so.
    let connects = |port| TcpStream::connect((host(4), port)).is_ok();
    wait::until("the cluster port opens", PATIENCE, || connects(cluster.port() + 100));
    assert!(!connects(cluster.port()));
    assert_fails(&mut cluster.on(2, &["recover", "--yes"]), "run this command there");
    assert_fails(&mut cluster.on(4, &["recover"]), "nothing was changed");
    let recovery = output(&mut cluster.on(4, &["recover", "--yes"]));
    assert!(recovery.status.success(), "{}", text(&recovery));
    cluster.wait_until_whole();
    let kept = cluster.increment(2).into_iter().filter(|it| *it == 2).count();
    assert!((KEYS * 6 / 10..KEYS * 3 / 4).contains(&kept), "{kept} of {KEYS} keys are left");
}

#[test]
fn machines_that_recover_has_given_up_stop_when_they_return_with_their_disks() {
    let mut cluster = Machines::three();
    [2, 3].into_iter().for_each(|machine| cluster.kill(machine));
    wait::until("the recovery", PATIENCE, || {
        output(&mut cluster.on(4, &["recover", "--yes"])).status.success()
    });
    let values = cluster.increment(4);
    for machine in [2, 3] {
        assert_fails(&mut cluster.on(machine, &["server"]), "has given this machine up");
    }
    assert_eq!(cluster.increment(4), Vec::from_iter(values.iter().map(|it| it + 1)));
}

#[test]
fn a_cluster_that_has_lost_only_the_data_of_etcd_recovers_with_all_keys() {
    let mut cluster = Machines::three();
    cluster.servers.values().for_each(|server| server.signal(Signal::KILL));
    for machine in 2..=4 {
        cluster.kill(machine);
        fs::remove_dir_all(cluster.path(&format!("data-{machine}/etcd"))).unwrap();
    }
    (2..=4).for_each(|machine| cluster.start(machine));
    cluster.wait_for_status(&["no host has data of etcd"]);
    let recovery = output(&mut cluster.on(3, &["recover", "--yes"]));
    assert!(recovery.status.success(), "{}", text(&recovery));
    cluster.wait_until_whole();
    assert_eq!(cluster.increment(2), [2; KEYS]);

    // The recovery is over, so this machine must not begin another etcd.
    fs::rename(cluster.path("data-3/etcd"), cluster.path("damaged")).unwrap();
    process::signal(cluster.children(3)["etcd"], Signal::KILL);
    wait::until("it joins", PATIENCE, || cluster.servers[&3].log().contains("is added to etcd"));
    cluster.wait_until_whole();
}

#[test]
fn members_that_fail_after_they_were_added_cost_no_quorum_and_join_later() {
    let mut cluster = Machines::init(&[2, 3, 4], &["--no-tls"]);
    cluster.start(2);
    // The etcd of these two cannot start.
    for machine in [3, 4] {
        let mut command = cluster.on(machine, &["server"]);
        command.env("ANNULET_ETCD__ELECTION_TIMEOUT", "1");
        cluster
            .servers
            .insert(machine, Process::spawn(cluster.directory.path(), "broken", &mut command));
    }
    wait::until("one is added", PATIENCE, || {
        cluster.servers.values().any(|server| server.log().contains("etcd has failed"))
    });
    cluster.wait_for_status(&["\nsettled\n", "3 members", "no stand-by", ": etcd has failed: "]);
    let wait = ["status", "--wait", "--members", "3", "--timeout", "1"];
    wait::until("it names the missing NameNodes", PATIENCE, || {
        let result = output(&mut cluster.command(&wait));
        assert!(!result.status.success(), "{}", text(&result));
        text(&result).contains("1 of 3 NameNodes run")
    });
    for machine in [3, 4] {
        cluster.kill(machine);
        cluster.start(machine);
    }
    cluster.wait_until_whole();
}

#[test]
fn a_single_machine_grows_to_three_and_keeps_its_keys() {
    let mut cluster = Machines::init(&[2], &["--no-tls"]);
    cluster.start(2);
    cluster.succeed(&["status", "--wait", "--members", "1"]);
    assert_eq!(cluster.increment(2), [1; KEYS]);

    cluster.succeed(&["renew", "--add", "127.0.0.3", "--add", "127.0.0.4"]);
    cluster.edit("replicas = 0", "replicas = 1");
    [3, 4].into_iter().for_each(|machine| cluster.start(machine));
    cluster.wait_for_status(&["\nsettled\n", "3 members"]);
    let first = cluster.servers.get_mut(&2).unwrap();
    first.signal(Signal::TERM);
    first.wait_for_exit(PATIENCE);
    cluster.start(2);
    cluster.wait_until_whole();
    cluster.kill(2);
    assert_eq!(cluster.increment(3), [2; KEYS]);
}
