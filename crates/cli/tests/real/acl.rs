//! Users: slow scripts, files, logs and the command line. `scripts/checks/differential` compares the rules with Redis.

mod every_command;

use std::time::Duration;

use crate::support::cluster::{DATA_DIRS, address, text, texts, wait_for_port};
use crate::support::process::{Process, annulet};
use crate::support::{Client, Cluster, Endpoint, Value, unsharded, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
const SECRET: (&str, &str) = ("ANNULET_SECRET", "0123456789abcdef0123456789abcdef");

#[track_caller]
fn call(client: &mut Client, line: &str) -> Value {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

#[track_caller]
fn assert_error(client: &mut Client, line: &str, part: &str) {
    let reply = call(client, line);
    assert!(matches!(&reply, Value::Error(text) if text.contains(part)), "{line}: {reply:?}");
}

/// Connects as a user whose password is `pw`.
#[track_caller]
fn log_in(endpoint: impl Into<Endpoint>, user: &str) -> Client {
    let mut client = Client::connect(endpoint);
    assert_eq!(client.call(&["AUTH", user, "pw"]), Value::ok());
    client
}

#[test]
fn commands_that_read_unnamed_keys_and_slow_scripts_keep_to_the_permissions() {
    let cluster = Cluster::start(2);
    let mut admin = Client::connect(unsharded(cluster.ports()[0]));
    for line in ["ACL SETUSER u on >pw ~mine +@all", "SET secret1 x", "RPUSH mine 1"] {
        assert!(!call(&mut admin, line).is_error());
    }
    for port in cluster.ports() {
        let mut client = log_in(unsharded(port), "u");
        assert_error(&mut client, "SORT mine LIMIT 0 1 GET secret*", "GET option of SORT denied");
        assert_error(&mut client, "SORT_RO mine BY secret*", "BY option of SORT denied");
        assert_eq!(texts(call(&mut client, "SORT mine BY get")), ["1"]);
        assert_error(&mut client, "DUMPSLOT mine 0", "NOPERM");
        assert_error(&mut client, "EVAL\tu\tallkeys\t+@all return 0", "unknown command");
        // The loop makes the script start again on another thread.
        let sha1 = client
            .call(&["SCRIPT", "LOAD", "for i = 1, 3e6 do end return redis.call(unpack(ARGV))"])
            .text();
        assert_eq!(call(&mut client, &format!("EVALSHA {sha1} 0 LLEN mine")).integer(), 1);
        assert_error(
            &mut client,
            &format!("EVALSHA {sha1} 0 SORT mine GET secret*"),
            "SORT denied",
        );
        assert_error(
            &mut client,
            &format!("EVALSHA {sha1} 0 GET secret1"),
            "ACL failure in script",
        );
        let entry = call(&mut client, "ACL LOG 1").items().remove(0).items();
        assert_eq!([3, 5, 7, 9].map(|at| entry[at].text()), ["key", "lua", "secret1", "u"]);
    }
}

#[test]
fn the_password_rotates_while_running_and_appears_in_no_log_and_no_file() {
    let mut cluster = Cluster::start_with(2, &[DATA_DIRS, ("RUST_LOG", "debug")]);
    let mut admin = Client::connect(cluster.ports()[0]);
    let port = cluster.ports()[1];
    let accepts = |password| Client::connect(port).call(&["AUTH", password]) == Value::ok();
    assert_eq!(
        call(&mut admin, "CONFIG SET slowlog-log-slower-than 0 requirepass sesame1"),
        Value::ok()
    );
    assert_error(&mut Client::connect(port), "GET k", "NOAUTH");
    assert_eq!(call(&mut admin, "ACL SETUSER default >sesame2"), Value::ok());
    assert!(accepts("sesame1") && accepts("sesame2"));
    assert_eq!(call(&mut admin, "CONFIG SET requirepass sesame2"), Value::ok());
    assert!(!accepts("sesame1") && accepts("sesame2"));
    call(&mut admin, "AUTH sesame3");
    call(&mut admin, "HELLO 2 AUTH default sesame2");
    let entries = call(&mut admin, "SLOWLOG GET 100").items().into_iter();
    let slow_log: String = entries.flat_map(|it| texts(it.items().remove(3))).collect();
    assert!(slow_log.contains("SETUSER(redacted)") && !slow_log.contains("sesame"), "{slow_log}");
    assert_eq!(texts(call(&mut admin, "CONFIG GET requirepass"))[1], "(redacted)");
    let hash = texts(call(&mut admin, "ACL GETUSER default").items().remove(3)).remove(0);
    let shown = text(&cluster.annulet(&["status", "--json"]))
        + &cluster.namenode().log()
        + &cluster.node(port).log();
    assert!(!shown.contains(&hash));
    let is_in_a_file = |word: &str| {
        std::process::Command::new("grep")
            .args(["-rq", word])
            .arg(cluster.directory.path())
            .status()
            .unwrap()
            .success()
    };
    assert!(is_in_a_file(&hash) && !is_in_a_file("sesame"));

    assert!(cluster.annulet(&["reset-users"]).status.success());
    wait::until("no password is needed", TIMEOUT, || {
        Client::connect(port).call(&["GET", "k"]) == Value::Null
    });
}

#[test]
fn an_acl_file_is_loaded_into_the_cluster_completely_or_not_at_all() {
    let mut cluster = Cluster::start_with(1, &[SECRET]);
    let other = cluster.ports()[0];
    let port = cluster.next_port();
    let path = cluster.directory.path().join("users.acl");
    std::fs::write(
        &path,
        "# Staff\nuser default off\n\nuser admin on >pw ~* +@all -debug (+get ~x)\n",
    )
    .unwrap();
    let _node = cluster.start_process(port, &["--aclfile", "users.acl"]);
    wait_for_port(port);
    assert_error(&mut Client::connect(port), "PING", "NOAUTH");
    let mut admin = log_in(port, "admin");
    for line in ["ACL SETUSER saved on >pw", "ACL SAVE", "ACL SETUSER unsaved", "ACL LOAD"] {
        assert_eq!(call(&mut admin, line), Value::ok(), "{line}");
    }
    let listed = texts(call(&mut log_in(other, "admin"), "ACL LIST"));
    assert_eq!(std::fs::read_to_string(&path).unwrap().lines().collect::<Vec<_>>(), listed);
    std::fs::write(&path, "user new on\nuser admin on sesame\n").unwrap();
    assert_eq!(
        call(&mut admin, "ACL LOAD"),
        Value::error("ERR users.acl:2: Syntax error; no user was changed")
    );
    assert_eq!(texts(call(&mut admin, "ACL USERS")), ["admin", "default", "saved"]);
    assert_error(&mut Client::connect(other), "PING", "NOAUTH");
    call(
        &mut admin,
        "ACL SETUSER backup on >pw %R~* +@read +info +select +multi +exec +function|dump",
    );
    let backup =
        ["backup", "dump.rdb", "--node", &address(other), "--user", "backup", "--password", "pw"];
    cluster.settle();
    let output = annulet().args(backup).current_dir(cluster.directory.path()).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
}

/// Starts a node with more variables of the environment. A node that runs on this port is killed first.
fn start_with(cluster: &mut Cluster, port: u16, variables: &[(&str, &str)]) {
    if cluster.ports().contains(&port) {
        cluster.node(port).kill();
    }
    cluster.start_node_by(port, &cluster.namenode_address(), variables);
}

#[test]
fn an_edited_acl_file_counts_at_the_next_start_and_an_unchanged_one_does_not() {
    let mut cluster = Cluster::start_with(1, &[SECRET]);
    let observer = cluster.ports()[0];
    let [old, new] = ["old", "new"].map(|name| {
        let path = cluster.directory.path().join(format!("{name}.acl"));
        std::fs::write(&path, format!("user {name} on >pw\n")).unwrap();
        path.display().to_string()
    });
    let run = |port, line| assert_eq!(call(&mut Client::connect(port), line), Value::ok());
    let mut start = |port: Option<u16>, file: &str, expected: &[&str]| {
        let port = port.unwrap_or_else(|| cluster.next_port());
        start_with(&mut cluster, port, &[("ANNULET_DATANODE__ACLFILE", file)]);
        assert_eq!(texts(call(&mut Client::connect(port), "ACL USERS")), expected);
        wait::until("the other node has the users", TIMEOUT, || {
            texts(call(&mut Client::connect(observer), "ACL USERS")) == expected
        });
        port
    };
    let first = start(None, &old, &["default", "old"]);
    let second = start(None, &old, &["default", "old"]);
    start(Some(first), &new, &["default", "new"]);
    run(observer, "ACL SETUSER later");
    let with_later = ["default", "later", "new"];
    start(None, &old, &with_later);
    start(Some(second), &new, &with_later);
    run(first, "ACL SAVE");
    run(observer, "ACL SETUSER unsaved");
    start(Some(second), &new, &["default", "later", "new", "unsaved"]);
    start(Some(first), &old, &["default", "later", "new", "unsaved"]);
    run(first, "ACL LOAD");
    start(Some(second), &new, &["default", "old"]);
    std::fs::write(&old, "user edited on >pw\n").unwrap();
    start(Some(first), &old, &["default", "edited"]);
}

#[test]
fn an_edited_password_counts_at_the_next_start_and_an_unchanged_one_does_not() {
    let mut cluster = Cluster::start_with(1, &[DATA_DIRS, SECRET]);
    let port = cluster.ports()[0];
    let directory = format!("node-{port}");
    let data_dir = ("ANNULET_DATANODE__DATA_DIR", &*directory);
    let mut start = |password, expected| {
        start_with(&mut cluster, port, &[("ANNULET_DATANODE__REQUIREPASS", password), data_dir]);
        let mut client = Client::connect(port);
        wait::until("the node has loaded", TIMEOUT, || {
            client = Client::connect(port);
            client.try_call(&["AUTH", expected]).is_ok_and(|it| it == Value::ok())
                && client.try_call(&["GET", "k"]).is_ok_and(|it| it == Value::Null)
        });
        client
    };
    assert_eq!(call(&mut start("one", "one"), "CONFIG SET requirepass two"), Value::ok());
    assert_error(&mut start("one", "two"), "AUTH one", "WRONGPASS");
    assert_error(&mut start("three", "three"), "AUTH two", "WRONGPASS");
    start_with(&mut cluster, port, &[data_dir]);
    cluster.settle();
    assert_error(&mut Client::connect(port), "GET k", "NOAUTH");
    let replies = Client::connect(port)
        .pipeline(&[vec!["AUTH", "three"], vec!["CONFIG", "SET", "requirepass", ""]]);
    assert_eq!(replies, [Value::ok(), Value::ok()]);
    start_with(&mut cluster, port, &[("ANNULET_DATANODE__REQUIREPASS", "three"), data_dir]);
    cluster.settle();
    assert_error(&mut Client::connect(port), "GET k", "NOAUTH");
}

#[test]
fn requirepass_counts_again_when_the_line_for_the_default_user_is_deleted() {
    let mut cluster = Cluster::start_with(1, &[SECRET]);
    let port = cluster.next_port();
    let path = cluster.directory.path().join("users.acl").display().to_string();
    let variables =
        [("ANNULET_DATANODE__ACLFILE", &*path), ("ANNULET_DATANODE__REQUIREPASS", "setting")];
    let mut start = |file: &str, password: &str| {
        std::fs::write(&path, file).unwrap();
        start_with(&mut cluster, port, &variables);
        let mut client = Client::connect(port);
        assert_eq!(client.call(&["AUTH", password]), Value::ok());
        client
    };
    let mut client = start("user default on >file ~* +@all\n", "file");
    assert_eq!(call(&mut client, "ACL LOAD"), Value::ok());
    let mut client = start("user one on\n", "setting");
    assert_eq!(call(&mut client, "CONFIG SET requirepass command"), Value::ok());
    start("user two on\n", "command");
}

#[test]
fn no_start_removes_the_password_or_deletes_all_users() {
    let mut cluster = Cluster::start_with(1, &[SECRET]);
    let observer = cluster.ports()[0];
    let [protected, other] = [(); 2].map(|()| cluster.next_port());
    start_with(&mut cluster, protected, &[("ANNULET_DATANODE__REQUIREPASS", "pw")]);
    let path = cluster.directory.path().join("users.acl").display().to_string();
    let start = |cluster: &mut Cluster, file: &str| {
        std::fs::write(&path, file).unwrap();
        start_with(cluster, other, &[("ANNULET_DATANODE__ACLFILE", &*path)]);
        // A change of users is answered when all nodes have the earlier changes too.
        assert_eq!(call(&mut log_in(protected, "default"), "ACL SETUSER app"), Value::ok());
        assert_error(&mut Client::connect(protected), "GET k", "NOAUTH");
        texts(call(&mut log_in(protected, "default"), "ACL USERS"))
    };
    let open = "user default on nopass ~* &* +@all\n";
    assert_eq!(start(&mut cluster, &format!("{open}user one on\n")), ["app", "default", "one"]);
    assert_eq!(start(&mut cluster, ""), ["app", "default", "one"]);
    assert_eq!(start(&mut cluster, open), ["app", "default", "one"]);
    for port in [observer, other] {
        assert_error(&mut Client::connect(port), "GET k", "NOAUTH");
    }
    assert!(cluster.annulet(&["reset-users"]).status.success());
    assert_eq!(start(&mut cluster, &format!("{open}user two on\n")), ["app", "default", "two"]);
}

#[test]
fn a_user_may_watch_the_topology_without_the_secret_and_do_nothing_else() {
    let cluster = Cluster::start_with_secret(2, "the secret of this cluster");
    let port = cluster.ports()[0];
    let namenode = cluster.namenode_port();
    let mut admin = Client::connect(port);
    for line in ["ACL SETUSER watcher on >pw +cluster|slots", "ACL SETUSER other on >pw +get"] {
        assert_eq!(call(&mut admin, line), Value::ok());
    }
    for line in ["AUTH other pw", "AUTH watcher wrong", "AUTH default pw"] {
        assert_error(&mut Client::connect(namenode), line, "WRONGPASS");
    }
    let mut watcher = log_in(namenode, "watcher");
    for line in
        [&format!("DRAIN {}", address(port)), "FORGET x", "REBALANCE", "RESETUSERS", "STATUS"]
    {
        assert_error(&mut watcher, line, "NOPERM");
    }
    let arguments = ["watch", "--namenode", &address(namenode), "--user", "watcher"];
    let watches = [("watch", &[][..]), ("watch-json", &["--json"])].map(|(name, format)| {
        let watch = Process::start(
            cluster.directory.path(),
            name,
            &[&arguments, format].concat(),
            &[("ANNULET_PASSWORD", "pw")],
        );
        wait::until("watch shows the members", TIMEOUT, || watch.output().contains(&address(port)));
        watch
    });
    let mut idle = log_in(namenode, "watcher");
    call(&mut watcher, "SUBSCRIBE topology");
    assert!(texts(watcher.read().unwrap())[2].contains(&address(port)));
    assert_eq!(call(&mut admin, "ACL SETUSER watcher off"), Value::ok());
    assert!(watcher.try_call(&["PING"]).is_err());
    assert_eq!(idle.read().unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    for watch in watches {
        wait::until("watch reports the refusal", TIMEOUT, || watch.log().contains("WRONGPASS"));
    }
}
