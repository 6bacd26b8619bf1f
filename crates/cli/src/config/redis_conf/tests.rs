//! Tests what each kind of directive becomes: a setting, a note or an error.

use std::fs;

use super::*;
use crate::args::{Cli, Command};
use crate::config::datanode::load_from;
use crate::config::reference::REDIS_DEFAULTS;
use crate::config::tests::load_command;

const TLS: &str = "tls-port 6380\ntls-cert-file c\ntls-key-file k\ntls-ca-cert-file /ca\n";

fn load(text: &str, flags: &str) -> DataNodeSettings {
    load_command(&format!("datanode {flags}"), text, &[]).expect(text)
}

fn error_of(text: &str) -> String {
    load_command("datanode", text, &[]).expect_err(text)
}

#[test]
fn every_default_of_redis_and_valkey_takes_effect_or_is_listed() {
    let settings = load(REDIS_DEFAULTS, "");
    let notes = settings.notes.join("\n");
    for line in REDIS_DEFAULTS.lines().filter(|line| !line.starts_with('#')) {
        let name = &*line.split(' ').next().expect("a name").replace('_', "-");
        let takes_effect = Config::setting(name).is_some() && !has_no_effect(name)
            || RENAMED.iter().any(|(renamed, _)| *renamed == name)
            || ["bind", "port", "tls-port", "dir", "save", "appendonly", "loglevel"]
                .contains(&name);
        let is_listed = [',', '.'].iter().any(|end| notes.contains(&format!(" {name}{end}")));
        assert!(takes_effect || is_listed, "{name}: {notes}");
    }
}

#[test]
fn words_are_quoted_as_in_redis_and_the_last_line_wins() {
    let text = "# it's a comment\r\n  MaxClients 5\r\nmaxclients 7\nrequirepass \"a b\\x41#\"\nnamenode a:1";
    let config = load(text, "").config;
    assert_eq!((config.maxclients, &*config.namenode), (7, "a:1"));
    assert_eq!(config.requirepass.expect("set").reveal(), "a bA#");
    assert_eq!(load("requirepass a\nrequirepass ''", "").config.requirepass, None);
    assert!(load("requirepass ''\nrequirepass a", "").config.requirepass.is_some());
    assert!(load("requirepass YQ==", "").config.requirepass.is_some());
}

#[test]
fn one_eviction_policy_applies_to_all_databases() {
    for (text, flags, expected) in [
        ("port 1", "", ["noeviction", "noeviction"]),
        ("maxmemory-policy allkeys-lfu", "", ["allkeys-lfu", "allkeys-lfu"]),
        (
            "maxmemory-policy allkeys-lfu",
            "--maxmemory-policy noeviction",
            ["noeviction", "noeviction"],
        ),
        (
            "unsharded-maxmemory-policy noeviction\nmaxmemory-policy allkeys-lfu",
            "",
            ["allkeys-lfu", "noeviction"],
        ),
        ("weight = 1", "--port 9 --bind ::1 --data-dir /d", ["volatile-lru", "noeviction"]),
        ("maxmemory_policy = 'allkeys-lru'", "", ["allkeys-lru", "allkeys-lru"]),
        ("", "--maxmemory-policy volatile-lru", ["volatile-lru", "volatile-lru"]),
        (
            "unsharded_maxmemory_policy = 'noeviction'",
            "--maxmemory-policy allkeys-lfu",
            ["allkeys-lfu", "noeviction"],
        ),
        ("", "--appendonly yes", ["noeviction", "noeviction"]),
        ("", "--save 60 1", ["noeviction", "noeviction"]),
        ("", "--dir /d", ["noeviction", "noeviction"]),
        ("", "--daemonize no", ["noeviction", "noeviction"]),
        ("", "--appendonly yes --maxmemory-policy allkeys-lru", ["allkeys-lru", "allkeys-lru"]),
    ] {
        let config = load(text, flags).config;
        assert_eq!(
            [config.maxmemory_policy, config.unsharded_maxmemory_policy],
            expected,
            "{text}"
        );
    }
}

#[test]
fn only_a_given_policy_is_explicit_and_decides_the_scope_of_config_set() {
    for (text, flags, is_explicit, has_single_policy) in [
        ("", "", false, false),
        ("", "--appendonly yes", false, false),
        ("port 1", "", false, true),
        ("maxmemory-policy noeviction", "", true, true),
        ("", "--maxmemory-policy allkeys-lru", true, true),
        ("unsharded-maxmemory-policy noeviction", "--maxmemory-policy allkeys-lru", true, false),
    ] {
        let config = load(text, flags).config;
        let names = ["maxmemory-policy", "unsharded-maxmemory-policy"];
        assert_eq!(
            names.map(|it| config.explicit.contains(it)),
            [is_explicit; 2],
            "{text} {flags}"
        );
        assert_eq!(config.has_single_policy, has_single_policy, "{text} {flags}");
    }
}

/// Loads a command line whose words are separated by `|`.
fn load_flags(words: &str) -> Result<DataNodeSettings, String> {
    let cli = Cli::from_words(["annulet", "datanode"].into_iter().chain(words.split('|')));
    let Command::Datanode(args) = cli.map_err(|it| it.to_string())?.command else { panic!() };
    load_from(&args.node, &[], &args.other.settings(), false)
}

#[test]
fn a_flag_means_the_same_as_its_directive() {
    // Without certificates, the flag for client certificates is refused.
    let is_same = |line: &&str| !line.starts_with('#') && *line != "tls-auth-clients yes";
    let lines = REDIS_DEFAULTS.lines().filter(is_same);
    let others = [
        "loglevel warning",
        "databases 64",
        "save 900 1\nsave 300 10",
        "maxmemory 1gb\nMaxMemory 2gb",
        "requirepass -a\nrequirepass ''",
        "bind 127.0.0.1 -::1",
        "appendfsync always",
        "rename-command FLUSHALL ''",
        "replicaof 10.0.0.1 6379",
        "include /nowhere.conf",
        "port 0",
        "tls-port 6380",
        "port 0\ntls-port 6380\ntls-cert-file c\ntls-key-file k\ntls-ca-cert-file /ca",
    ];
    for text in lines.chain(others) {
        let text = format!("port 7\nmaxmemory-policy noeviction\n{text}");
        let outcome = |settings: DataNodeSettings| {
            (Config { explicit: [].into(), ..settings.config }, settings.log_level)
        };
        let expected = load_command("datanode", &text, &[]).map(outcome).ok();
        let words = text.lines().map(|line| {
            let words = annulet_commands::split_line(line.as_bytes()).expect(line);
            format!("--{}", String::from_utf8_lossy(&words.join(&b'|')))
        });
        // Compose files also have a flag and its values in one word.
        let whole_lines = text.lines().map(|line| format!("--{line}"));
        for words in [Vec::from_iter(words), Vec::from_iter(whole_lines)].map(|it| it.join("|")) {
            assert_eq!(load_flags(&words).map(outcome).ok(), expected, "{words}");
        }
    }
}

#[test]
fn flags_complete_and_override_the_file() {
    assert_eq!(load("requirepass a", "--requirepass=").config.requirepass, None);
    assert_eq!(load("loglevel debug", "--loglevel warning").log_level, Some("warn"));
    assert_eq!(load("save 60 1", "--save --port 9").config.data_dir, None);
    let certificates = TLS.replace("tls-port 6380", "port 0");
    assert_eq!(load(&certificates, "--tls-port 9").config.listen, "127.0.0.1:9");
    assert_eq!(load(TLS, "--port 9").config.listen, "127.0.0.1:6380");
    for (words, error) in [
        ("--databases|17", "--databases: this is not supported"),
        ("--sentinel", "--sentinel: expected a value"),
        ("--colour|blue", "error: unexpected argument '--colour'"),
    ] {
        let refused = load_flags(words).expect_err(words);
        assert!(refused.starts_with(error), "{refused}");
    }
}

#[test]
fn dir_turns_persistence_on_unless_save_and_appendonly_are_off() {
    for (text, flags, expected) in [
        ("dir /d", "", Some("/d")),
        ("dir /d\nappendonly no", "", Some("/d")),
        ("dir /d\nsave ''\nappendfsync always", "", None),
        ("dir /d\nsave ''\nsave 60 1", "", Some("/d")),
        ("dir /d\nsave 60 1\nsave ''", "", None),
        ("dir /d\nsave ''\nappendonly yes", "", Some("/d")),
        ("dir /d\nsave ''", "--appendonly yes", Some("/d")),
        ("dir /d\nsave ''", "--data-dir /e", Some("/e")),
        ("dir /d", "--dir /e", Some("/e")),
        ("dir /d", "--save=", None),
        ("port 1", "", None),
        ("save 60 1", "", Some(".")),
        ("", "--appendonly yes", Some(".")),
        ("", "--dir /e --appendonly no", Some("/e")),
        ("data_dir = '/d'", "--appendonly yes", Some("/d")),
        ("data_dir = '/d'", "--dir /e", Some("/e")),
    ] {
        let config = load(text, flags).config;
        assert_eq!(config.data_dir.as_deref(), expected.map(Path::new), "{text} {flags}");
        config.resolve().expect(text);
    }
    assert_eq!(load("dir /d\nappendfsync always", "").config.fsync, "always");
}

#[test]
fn bind_and_port_become_one_address() {
    for (text, flags, expected) in [
        ("timeout 0", "", "127.0.0.1:6379"),
        ("bind 127.0.0.1 -::1\nport 7", "", "127.0.0.1:7"),
        ("bind 127.0.0.1 10.0.0.1", "--port 9", "10.0.0.1:9"),
        ("bind * -::*", "", "0.0.0.0:6379"),
        ("bind :: 0.0.0.0", "", "0.0.0.0:6379"),
        ("port 7", "--bind ::1", "[::1]:7"),
        ("listen = 'a:1'", "--port 9", "a:9"),
        (TLS, "", "127.0.0.1:6380"),
    ] {
        assert_eq!(load(text, flags).config.listen, expected, "{text}");
    }
}

#[test]
fn clients_need_a_certificate_by_default_and_paths_start_at_dir() {
    let config = load(&format!("{TLS}dir /d"), "").config;
    assert_eq!(config.tls_auth_clients, ClientAuth::Required);
    assert_eq!(
        [config.tls_key_file, config.tls_ca_cert_file],
        [Some("/d/k".into()), Some("/ca".into())]
    );
    assert_eq!(
        load(&format!("{TLS}tls-auth-clients no"), "").config.tls_auth_clients,
        ClientAuth::No
    );
}

#[test]
fn a_directive_that_is_not_safe_to_ignore_stops_the_start() {
    for line in [
        "rename-command FLUSHALL ''",
        "rename-command CONFIG secret",
        "user app on >secret ~* +@all",
        "user default on >secret ~* &* +@all",
        "user default off",
        "replicaof 10.0.0.1 6379",
        "loadmodule /json/audit.so",
        "loadmodule /x/ldap_search_auth.so",
        "tls-port 6380",
        "tls-cert-file c",
        "tls-cluster yes",
        "tls-protocols TLSv1.3",
        "tls-key-file-pass secret",
        "shutdown-on-sigterm save now",
        "port 0",
        "databases 17",
        "databases 1000",
        "loglevel loud",
        "bind ::",
        "include /nowhere.conf",
        "requirepas secret",
        "requirepass my secret",
        "requirepass 'secret",
        "secret",
        "requirepass=secret # x",
        "appendonly ye",
        "save 60",
    ] {
        let error = error_of(&format!("timeout 0\n{line}"));
        assert!(error.starts_with("FILE:2: ") && !error.contains("secret"), "{line}: {error}");
    }
    assert_eq!(error_of("replicaof a 1\nmaxclients x").lines().count(), 2);
}

#[test]
fn harmless_values_of_those_directives_are_accepted() {
    for text in [
        "rename-command DEBUG ''",
        "rename-command MODULE ''",
        "replicaof no one",
        "databases 16",
        "databases 1",
        "loadmodule /usr/lib/redis/modules/rejson.so",
        "tls-protocols 'TLSv1.2 TLSv1.3'",
        "user default on nopass ~* &* +@all",
        "requirepass secret\nuser default on >secret sanitize-payload ~* &* alldbs +@all",
        "masterauth secret",
    ] {
        assert!(!load(text, "").notes.concat().contains("masterauth secret"));
    }
}

#[test]
fn included_files_count_in_their_place() {
    let directory = tempfile::tempdir().expect("a directory");
    let write =
        |name: &str, text: &str| fs::write(directory.path().join(name), text).expect("written");
    write("a.conf", "maxclients 2\ntimeout 2\nweight 2");
    write("b.conf", "timeout 3");
    let text = format!("dir {:?}\nmaxclients 1\ninclude *.conf\nweight 4", directory.path());
    let config = load(&text, "").config;
    assert_eq!((config.maxclients, config.timeout, config.weight), (2, 3, 4));
    write("b.conf", "include b.conf");
    assert!(
        error_of(&text).ends_with("b.conf:1: include: the files include each other without end")
    );
}

#[test]
fn files_of_redis_in_the_directory_are_named() {
    let directory = tempfile::tempdir().expect("a directory");
    for name in ["dump.rdb", "other.rdb", "appendonly.aof"] {
        fs::write(directory.path().join(name), "").expect("written");
    }
    let path = directory.path().display();
    for (text, file) in [
        (format!("data_dir = '{path}'"), "dump.rdb"),
        (format!("dir '{path}'\nsave ''\ndbfilename other.rdb"), "other.rdb"),
    ] {
        let notes = load(&text, "").notes.concat();
        assert!(notes.contains(&format!("annulet restore {path}/{file}")), "{notes}");
        assert!(notes.contains(&format!("annulet restore {path}/appendonly.aof")), "{notes}");
    }
}

#[test]
fn no_node_starts_silently_beside_data_of_annulet() {
    for (folder, own, other) in [("", "datanode", "dev"), ("node-1", "dev", "datanode")] {
        let directory = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(directory.path().join(folder)).expect("created");
        fs::write(directory.path().join(folder).join("identity"), "").expect("written");
        let load = |line: &str| load_command(line, &format!("dir {:?}", directory.path()), &[]);
        assert!(!load(own).expect(own).notes.concat().contains("NOT loaded"));
        assert!(load(other).expect_err(other).contains(&format!("data of \"annulet {own}\"")));
        assert!(load(&format!("{own} --save=")).expect(own).notes.concat().contains("NOT loaded"));
    }
}

#[test]
fn an_acl_file_in_the_directory_of_the_flag_wins() {
    let directory = tempfile::tempdir().expect("a directory");
    let aclfile = || {
        load("dir /d\naclfile a", &format!("--dir {}", directory.path().display())).config.aclfile
    };
    assert_eq!(aclfile(), Some("/d/a".into()));
    fs::write(directory.path().join("a"), "").expect("written");
    assert_eq!(aclfile(), Some(directory.path().join("a")));
}
