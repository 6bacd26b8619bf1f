//! Money that moves between accounts by transactions and by scripts: a reader of all accounts in one transaction finds the right
//! sum, while nodes join and leave, and while one of them stands still. So do a backup and an export.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::large_migrations::describe;
use crate::support::background::BackgroundTask;
use crate::support::cluster::{address, text};
use crate::support::process::Process;
use crate::support::{Client, Cluster, Value, process, unsharded, wait};
use crate::unsharded::{holder, resize};

const MONEY: i64 = 100;
const SCRIPT: &str =
    "redis.call('DECRBY', KEYS[1], ARGV[1]); return redis.call('INCRBY', KEYS[2], ARGV[1])";

/// How money moves from one account to another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum TransferMethod {
    /// By MULTI and by EVAL in turn.
    TransactionsAndScripts,
    /// By commands that do not belong together.
    Commands,
}

fn account(number: usize) -> String {
    format!("account:{number}")
}

/// Opens an account with [`MONEY`] for each number below `accounts`.
fn open(port: u16, accounts: usize) {
    let mut client = Client::connect(unsharded(port));
    for number in 0..accounts {
        assert_eq!(client.call(&["SET", &account(number), &MONEY.to_string()]), Value::ok());
    }
}

/// Moves money from account to account. Returns how often.
fn transfer(port: u16, accounts: usize, by: TransferMethod) -> BackgroundTask<usize> {
    let run = move |stop: &AtomicBool| {
        let mut client = Client::connect(unsharded(port));
        let mut moved = 0_usize;
        while !stop.load(Ordering::Relaxed) {
            let from = account(moved % accounts);
            let to = account((moved * 7 + 1) % accounts);
            let both = [vec!["DECRBY", &from, "3"], vec!["INCRBY", &to, "3"]];
            if by == TransferMethod::Commands {
                client.pipeline(&both).iter().for_each(|reply| assert!(!reply.is_error()));
            } else {
                let [take, give] = both;
                let replies = client.pipeline(&[vec!["MULTI"], take, give, vec!["EXEC"]]);
                assert_eq!(replies[3].clone().items().len(), 2);
                let reply = client.call(&["EVAL", SCRIPT, "2", &from, &to, "2"]);
                assert!(!reply.is_error(), "{reply:?}");
            }
            moved += 1;
        }
        moved
    };
    BackgroundTask::start(run)
}

/// Reads all accounts in one transaction, again and again, and checks the sum. Returns how often. With single commands it only
/// causes the same load.
fn audit(port: u16, accounts: usize, by: TransferMethod) -> BackgroundTask<usize> {
    BackgroundTask::start(move |stop| {
        let mut client = Client::connect(unsharded(port));
        let names: Vec<_> = (0..accounts).map(account).collect();
        let mut audits = 0;
        while !stop.load(Ordering::Relaxed) {
            let mut requests = vec![vec!["MULTI"]];
            requests.extend(names.iter().map(|name| vec!["GET", name]));
            audits += 1;
            if by == TransferMethod::Commands {
                client.pipeline(&requests[1..]);
                continue;
            }
            requests.push(vec!["EXEC"]);
            let balances = client.pipeline(&requests).pop().expect("a reply to EXEC").items();
            let sum: i64 = balances.iter().map(|it| it.text().parse::<i64>().expect("money")).sum();
            assert_eq!(sum, MONEY * accounts as i64);
        }
        audits
    })
}

/// Waits until the balance of an account changes.
fn wait_for_transfer(port: u16) {
    let mut client = Client::connect(unsharded(port));
    let mut balance = || client.call(&["GET", &account(1)]).text();
    let before = balance();
    wait::until("money moves", Duration::from_secs(10), || balance() != before);
}

/// Reads keys of a sharded database one by one. Returns how long each took.
fn read(port: u16) -> BackgroundTask<Vec<Duration>> {
    BackgroundTask::start(move |stop| {
        let mut client = Client::connect(port);
        let mut took = Vec::new();
        while !stop.load(Ordering::Relaxed) {
            let began = Instant::now();
            assert_eq!(client.call(&["GET", &took.len().to_string()]), Value::Null);
            took.push(began.elapsed());
        }
        took
    })
}

#[test]
fn money_that_is_moved_by_transactions_and_scripts_is_always_all_there() {
    let mut cluster = Cluster::start(3);
    let leaver = holder(&cluster.ports());
    let stay: Vec<u16> = cluster.ports().into_iter().filter(|port| *port != leaver).collect();
    open(leaver, 50);
    let transfers: Vec<_> = stay
        .iter()
        .map(|&port| transfer(port, 50, TransferMethod::TransactionsAndScripts))
        .collect();
    let audits = audit(stay[0], 50, TransferMethod::TransactionsAndScripts);
    resize(&mut cluster, leaver);
    assert!(audits.stop() > 0);
    assert!(transfers.into_iter().all(|it| it.stop() > 0));
}

#[test]
fn money_is_all_there_when_the_node_that_holds_it_stood_still_for_a_second() {
    let mut cluster = Cluster::start_patient(3);
    let still = holder(&cluster.ports());
    let others: Vec<u16> = cluster.ports().into_iter().filter(|port| *port != still).collect();
    open(still, 50);
    let transfers: Vec<_> = others
        .iter()
        .map(|&port| transfer(port, 50, TransferMethod::TransactionsAndScripts))
        .collect();
    let audits = audit(others[0], 50, TransferMethod::TransactionsAndScripts);
    wait_for_transfer(others[1]);
    cluster.node(still).signal(Signal::STOP);
    std::thread::sleep(Duration::from_secs(1));
    cluster.node(still).signal(Signal::CONT);
    wait_for_transfer(others[1]);
    assert!(audits.stop() > 0);
    assert!(transfers.into_iter().all(|it| it.stop() > 0));
}

#[test]
fn each_backup_of_a_sharded_database_has_all_the_money() {
    const ACCOUNTS: usize = 3000;
    let cluster = Cluster::start(2);
    let ports = cluster.ports();
    let mut client = Client::connect(ports[0]);
    let names = Vec::from_iter((0..ACCOUNTS).map(account));
    client.pipeline(&Vec::from_iter(names.iter().map(|name| vec!["SET", name, "0"])));
    let transfers = Vec::from_iter(ports.iter().map(|&port| {
        BackgroundTask::start(move |stop| {
            let mut client = Client::connect(port);
            for moved in (usize::from(port)..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let [from, to] = [moved, moved * 7 + 1].map(|it| account(it % ACCOUNTS));
                let requests = [
                    vec!["MULTI"],
                    vec!["DECRBY", &from, "3"],
                    vec!["INCRBY", &to, "3"],
                    vec!["EXEC"],
                ];
                assert_eq!(client.pipeline(&requests)[3].clone().items().len(), 2);
            }
        })
    }));
    let directory = tempfile::TempDir::new().expect("a temporary directory");
    let file = directory.path().join("backup.rdb").display().to_string();
    let node = format!("127.0.0.1:{}", ports[0]);
    let mut restored = Client::connect(unsharded(ports[0]));
    for _ in 0..3 {
        for words in
            [&["backup", &file, "--db", "0"][..], &["restore", &file, "--db", "0:1", "--flush"]]
        {
            let output = process::annulet()
                .args(words)
                .args(["--node", &node])
                .output()
                .expect("annulet starts");
            assert!(output.status.success(), "{output:?}");
        }
        let balances = restored
            .call(&Vec::from_iter(["MGET"].into_iter().chain(names.iter().map(String::as_str))))
            .items();
        let balances =
            Vec::from_iter(balances.iter().map(|it| it.text().parse::<i64>().expect("money")));
        assert_eq!(balances.iter().sum::<i64>(), 0);
    }
    transfers.into_iter().for_each(BackgroundTask::stop);
}

#[test]
fn a_backup_has_each_key_once_or_fails_while_move_carries_keys_to_an_unsharded_database() {
    const ACCOUNTS: usize = 500;
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let names = Vec::from_iter((0..ACCOUNTS).map(account));
    Client::connect(port).pipeline(&Vec::from_iter(names.iter().map(|it| vec!["SET", it, "0"])));
    let mover = BackgroundTask::start(move |stop| {
        let mut clients = [Client::connect(port), Client::connect(unsharded(port))];
        for step in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let from = step / ACCOUNTS % 2;
            let request = ["MOVE", &account(step % ACCOUNTS), &(1 - from).to_string()];
            assert_eq!(clients[from].call(&request), Value::Integer(1));
        }
    });
    let directory = tempfile::TempDir::new().expect("a temporary directory");
    let backup = || {
        let mut command = process::annulet();
        command.arg("backup").arg(directory.path().join("backup.rdb"));
        text(&command.args(["--node", &address(port)]).output().expect("annulet starts"))
    };
    let complete = format!(": {ACCOUNTS} keys,");
    let output = backup();
    assert!(output.contains(&complete) || output.contains("could lack the keys"), "{output}");
    mover.stop();
    let output = backup();
    assert!(output.contains(&complete), "{output}");
}

/// Starts clients whose transactions always keep some of 30 accounts locked.
fn contend(cluster: &Cluster) -> Vec<BackgroundTask<()>> {
    let start = |port| {
        BackgroundTask::start(move |stop| {
            let mut client = Client::connect(port);
            for first in (usize::from(port)..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                let names = Vec::from_iter((first..first + 10).map(|it| account(it % 30)));
                let pairs = names.iter().flat_map(|name| [name.as_str(), "1"]);
                let request = Vec::from_iter(["MSET"].into_iter().chain(pairs));
                assert_eq!(client.call(&request), Value::ok());
            }
        })
    };
    cluster.ports().repeat(4).into_iter().map(start).collect()
}

#[test]
fn two_backups_get_their_turns_among_transactions_that_always_lock_some_key() {
    let cluster = Cluster::start(3);
    let writers = contend(&cluster);
    let directory = tempfile::TempDir::new().expect("a temporary directory");
    let backups = [0, 1].map(|number| {
        let node = format!("127.0.0.1:{}", cluster.ports()[number]);
        let name = format!("backup{number}");
        Process::start(directory.path(), &name, &["backup", &name, "--node", &node], &[])
    });
    for mut backup in backups {
        assert!(backup.wait_for_exit(Duration::from_secs(120)).success(), "{}", backup.log());
    }
    writers.into_iter().for_each(BackgroundTask::stop);
}

#[test]
fn an_export_has_whole_transactions_whose_changes_look_like_expiry() {
    let source = Cluster::start(2);
    let target = Cluster::start(1);
    let port = source.ports()[0];
    let names = Vec::from_iter((0..20).map(account));
    let mut client = Client::connect(port);
    for name in &names {
        client.pipeline(&[
            vec!["HSET", name, "code", "1"],
            vec!["HEXPIRE", name, "9999", "FIELDS", "1", "code"],
        ]);
    }
    let increments = BackgroundTask::start(move |stop| {
        let names = Vec::from_iter((0..20).map(account));
        let mut requests = vec![vec!["MULTI"]];
        requests.extend(names.iter().map(|name| vec!["HINCRBY", name, "count", "1"]));
        requests.push(vec!["EXEC"]);
        while !stop.load(Ordering::Relaxed) {
            client.pipeline(&requests);
        }
    });
    let url = format!("redis://127.0.0.1:{}", target.ports()[0]);
    let node = format!("127.0.0.1:{port}");
    let export = process::annulet().args(["export", &url, "--once", "--node", &node]).output();
    increments.stop();
    assert!(export.as_ref().is_ok_and(|it| it.status.success()), "{export:?}");
    let reads = Vec::from_iter(names.iter().map(|name| vec!["HGET", name, "count"]));
    let counts = Client::connect(target.ports()[0]).pipeline(&reads);
    assert!(counts.iter().all(|it| it.text() == counts[0].text()), "{counts:?}");
}

#[test]
#[ignore = "half a minute, built for release: scripts/checks/large-migrations"]
fn reads_elsewhere_are_about_as_fast_beside_transactions_as_beside_single_commands() {
    const ACCOUNTS: usize = 1000;
    let p99 = [TransferMethod::Commands, TransferMethod::TransactionsAndScripts].map(|by| {
        let mut cluster = Cluster::start_alone(3);
        let mut leaver = holder(&cluster.ports());
        let stay: Vec<u16> = cluster.ports().into_iter().filter(|port| *port != leaver).collect();
        open(leaver, ACCOUNTS);
        let transfers: Vec<_> = stay.iter().map(|&port| transfer(port, ACCOUNTS, by)).collect();
        let audits = audit(stay[0], ACCOUNTS, by);
        let reads = read(stay[1]);
        for _ in 0..3 {
            resize(&mut cluster, leaver);
            let ports = cluster.ports();
            leaver = *ports.iter().find(|port| !stay.contains(port)).expect("the new node");
        }
        let mut took = reads.stop();
        let moved: usize = transfers.into_iter().map(BackgroundTask::stop).sum();
        let audits = audits.stop();
        eprintln!("{by:?}: {moved} transfers, {audits} audits; GET: {}", describe(took.clone()));
        took.sort_unstable();
        took[took.len() * 99 / 100]
    });
    assert!(p99[1] <= p99[0] * 2, "{p99:?}");
}
