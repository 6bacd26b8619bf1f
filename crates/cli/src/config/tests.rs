//! Tests the precedence of sources, the tables of both servers, and the errors for wrong settings.

use std::collections::{BTreeSet, HashSet};

use annulet_datanode::Config;
use annulet_namenode::Config as NameNodeConfig;

use super::datanode::DataNodeSettings;
use super::*;
use crate::args::{Cli, Command};

/// Calls `load` with a file that has this text. Errors call the file `FILE`.
fn with_file<T>(text: &str, load: impl Fn(&Path) -> Result<T, String>) -> Result<T, String> {
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), text).expect("written");
    load(file.path()).map_err(|error| error.replace(&*file.path().to_string_lossy(), "FILE"))
}

/// Loads the settings of a command line such as `datanode --port 1`, with a file and with variables `ANNULET_DATANODE<suffix>`.
pub(super) fn load_command(
    line: &str,
    text: &str,
    variables: &[(&str, &str)],
) -> Result<DataNodeSettings, String> {
    let variable =
        |(suffix, text): &(&str, &str)| (format!("ANNULET_DATANODE{suffix}"), (*text).to_owned());
    let variables: Vec<_> = variables.iter().map(variable).collect();
    with_file(text, |path| {
        let path = path.to_str().expect("UTF-8");
        let words =
            ["annulet"].into_iter().chain(line.split_whitespace()).chain(["--config", path]);
        match Cli::from_words(words).expect(line).command {
            Command::Datanode(it) => {
                datanode::load_from(&it.node, &variables, &it.other.settings(), false)
            }
            Command::Dev(it) => {
                datanode::load_from(&it.node, &variables, &it.other.settings(), true)
            }
            other => panic!("{other:?}"),
        }
    })
}

fn load(text: &str, variables: &[(&str, &str)], flags: &str) -> Result<Config, String> {
    let config = load_command(&format!("datanode {flags}"), text, variables)?.config;
    Ok(Config { explicit: BTreeSet::new(), ..config })
}

fn namenode(text: &str) -> Result<NameNodeConfig, String> {
    let config = with_file(text, |path| load_namenode_from(Some(path), &[], &[]))?;
    Ok(NameNodeConfig { explicit: BTreeSet::new(), ..config })
}

fn error_of(text: &str) -> String {
    load(text, &[], "").expect_err(text)
}

#[test]
fn the_files_in_config_state_every_setting_with_its_default() {
    fn check<C: SettingsTable + PartialEq + std::fmt::Debug>(
        text: &str,
        load: fn(&str) -> Result<C, String>,
    ) {
        assert_eq!(load(text), Ok(C::default()));
        let mut names = HashSet::new();
        for setting in C::settings() {
            let start = format!("{} = ", setting.name().replace('-', "_"));
            assert!(
                text.lines().any(|line| line.trim_start_matches("# ").starts_with(&start)),
                "{start}"
            );
            assert!(setting.names.iter().all(|name| names.insert(name)), "{start}");
        }
    }
    check::<Config>(include_str!("../../../../config/datanode.toml"), |text| load(text, &[], ""));
    check::<NameNodeConfig>(include_str!("../../../../config/namenode.toml"), namenode);
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let variables = [("__THREADS", "6"), ("__ID", "7"), ("S__ID", "no"), ("_PORT", "tcp://a:1")];
    let expected =
        Config { id: Some("7".into()), listen: "file".into(), threads: 8, ..Config::default() };
    assert_eq!(
        load("listen = 'file'\nthreads = 5\nid = 'file'", &variables, "--threads 8"),
        Ok(expected)
    );
}

#[test]
fn aliases_and_hyphens_name_the_same_settings() {
    let check = |alias: &str, name: &str, value: &str, shown: &str| {
        for key in [alias, name, &name.replace('-', "_")] {
            let config: Config = load(&format!("{key} = {value}"), &[], "").expect(key);
            assert_eq!((Config::setting(name).expect(name).get)(&config), shown, "{key}");
        }
    };
    check("lua-time-limit", "busy-reply-threshold", "0", "0");
    check("auto_aof_rewrite_min_size", "compaction-min-size", "'2m'", "2000000");
}

#[test]
fn errors_name_the_file_the_key_and_what_to_do() {
    for (text, error) in [
        ("listn = 1", "listn: there is no such setting; did you mean listen?"),
        ("colour = 1", "colour: there is no such setting; --help and docs/reference/settings.md"),
        ("replicas = 1", "replicas: this is a setting of the NameNode"),
        ("port = 7001", "port: there is no such setting; use listen"),
        ("[datanode]\nthreads = 1", "datanode: there are no sections"),
        ("threads = 'four'", "threads: argument couldn't be parsed into an integer"),
        ("threads = [1]", "threads: expected a string"),
        ("maxmemory_samples = 0", "maxmemory_samples: argument must be between 1 and 64 inclusive"),
        ("maxclients = -1", "maxclients: argument must be between 1 and"),
        ("protected_mode = 1", "protected_mode: argument must be 'yes' or 'no'"),
        ("maxmemory = 'lots'", "maxmemory: argument must be a memory or percent value"),
        ("zone = \"a\\u001b\"", r#"zone: "a\u{1b}" cannot be a name"#),
        ("host = 'a b'", r#"host: "a b" cannot be a name"#),
        ("namenode = \"a\\nb:1\"", "namenode: expected HOST:PORT"),
        ("maxmemory_policy = 'x'", "maxmemory_policy: argument(s) must be one of"),
        (
            "migration_rate_limit = 1",
            "migration_rate_limit: argument must be 0 or at least 1048576",
        ),
        ("requirepass = ''", "requirepass: the password is empty"),
        ("io_threads = 1\nthreads = 2", "threads: io_threads is the same setting"),
    ] {
        assert!(error_of(text).starts_with(&format!("FILE: {error}")), "{}", error_of(text));
    }
    let error = namenode("heartbeat_ms = 501").expect_err("too slow");
    assert_eq!(error, "FILE: heartbeat_ms: argument must be between 1 and 500 inclusive");
}

#[test]
fn a_mistyped_variable_is_refused() {
    for (suffix, advice) in [
        ("__THREAD", "there is no such setting; did you mean ANNULET_DATANODE__THREADS?"),
        ("_THREADS", "write it with two underscores: ANNULET_DATANODE__THREADS"),
    ] {
        let error = format!("ANNULET_DATANODE{suffix}: {advice}");
        assert_eq!(load("", &[(suffix, "1")], ""), Err(error));
    }
}

#[test]
fn a_missing_or_malformed_file_is_named() {
    let error = read_file(Path::new("/nowhere/a.toml")).expect_err("missing");
    assert!(error.starts_with("cannot read the settings in /nowhere/a.toml: "), "{error}");
    assert!(error_of("listen =\n").starts_with("FILE is not TOML: line 1, column 9: "));
    assert!(error_of("id = 'a'\nid2 = ä b\n").contains("line 2, column 7: "));
}

#[test]
fn no_error_shows_a_password() {
    for wrong in ["8675", "[8675]", "{ a = 8675 }", "true", "8675 x", "x8675", "'8675"] {
        assert!(!error_of(&format!("requirepass = {wrong}")).contains("8675"), "{wrong}");
    }
    assert!(!error_of("requirepas = '8675'").contains("8675"));
}

#[test]
fn a_setting_of_the_other_server_is_named_as_such() {
    let error = load("", &[], "--replicas 1").expect_err("refused");
    assert!(error.starts_with("--replicas: this is a setting of the NameNode"), "{error}");
    assert!(namenode("maxmemory = 0").expect_err("refused").contains("a setting of the DataNodes"));
    assert!(namenode("port 6379").expect_err("refused").contains("give a redis.conf to"));
}

#[test]
fn dev_takes_the_settings_of_both_servers() {
    for text in ["replicas = 2\nreplication = 'async'", "replicas 2\nreplication async"] {
        let settings = load_command("dev --replicas 1 --maxclients 7", text, &[]).expect(text);
        let NameNodeConfig { replicas, replication, .. } = settings.namenode.expect(text);
        assert_eq!((settings.config.maxclients, replicas, &*replication), (7, 1, "async"));
    }
}

#[test]
fn the_files_that_we_ship_keep_queues_unevictable_when_a_policy_is_added() {
    let policy = [("__MAXMEMORY_POLICY", "allkeys-lfu")];
    let text = include_str!("../../../../config/datanode.toml");
    assert_eq!(load(text, &policy, "").expect(text).unsharded_maxmemory_policy, "noeviction");
    let chart = include_str!("../../../../config/helm/annulet/values.yaml");
    assert!(chart.contains("unsharded_maxmemory_policy: noeviction\n"));
}
