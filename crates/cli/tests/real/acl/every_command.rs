//! Generated from the command table: without the permission, every command is refused in every way of running it.

use annulet_commands::{Arity, Flags, Keys, PubSub, Run, Spec, TABLE};

use super::{call, log_in};
use crate::support::cluster::{CLUSTER, texts};
use crate::support::{Client, Cluster, Value, both_modes, unsharded};

/// Returns a request that names two keys where the command takes several. Permissions are checked before the other arguments.
fn request(spec: &Spec, [first, second]: [&str; 2]) -> Vec<String> {
    let mut words: Vec<&str> = spec.name.split('|').collect();
    let (position, rest) = match spec.keys {
        Keys::None | Keys::Channels { .. } => (words.len() as u8, vec![]),
        Keys::At(position) => (position, vec![second]),
        Keys::Two(..) => (1, vec![first, second]),
        Keys::Every { first: position, step: 2 } => (position, vec![first, "1", second, "1"]),
        Keys::Every { first: position, .. } | Keys::Into(position) => {
            (position, vec![first, second])
        }
        Keys::AllButLast => (1, vec![first, second, "1"]),
        Keys::Counted(position) => (position, vec!["2", first, second]),
        Keys::CountedPairs => (1, vec!["2", first, "1", second, "1"]),
        Keys::IntoCounted => (1, vec![first, "1", second]),
        Keys::Streams(position) => (position, vec!["STREAMS", first, second, "0", "0"]),
        Keys::Sort { stores: false } => (1, vec![second]),
        Keys::Sort { stores: true } => (1, vec![first, "STORE", second]),
        Keys::Radius(_) => (1, vec![first, "1", "1", "1", "m", "STORE", second]),
    };
    words.resize(position.into(), "1");
    words.extend(rest);
    let (Arity::Exactly(count) | Arity::AtLeast(count) | Arity::Pairs(count)) = spec.arity;
    words.resize(words.len().max(count.into()), "1");
    words.into_iter().map(str::to_owned).collect()
}

/// Sends a request directly, in a transaction, and in a script and a function, both also in a transaction.
fn assert_refused(client: &mut Client, spec: &Spec, request: &[String], reason: &str) {
    let assert_reason = |reply: Value, way: &str| {
        assert!(
            matches!(&reply, Value::Error(text) if text.contains(reason)),
            "{request:?} {way}: {reply:?}"
        );
    };
    assert_reason(client.call(request), "directly");
    if matches!(spec.name, "multi" | "exec") {
        return;
    }
    assert_eq!(call(client, "MULTI"), Value::ok());
    assert_reason(client.call(request), "in a transaction");
    assert!(call(client, "EXEC").text().starts_with("EXECABORT"));
    if spec.flags.contains(Flags::NO_SCRIPT) {
        return;
    }
    for [command, script] in [["EVAL", "return redis.call(unpack(ARGV))"], ["FCALL", "call"]] {
        let script = [&[command, script, "1", "{a}mine"].map(str::to_owned), request].concat();
        assert_reason(client.call(&script), &format!("in {command}"));
        let mut replies =
            client.pipeline(&[vec!["MULTI".to_owned()], script, vec!["EXEC".to_owned()]]);
        assert_reason(
            replies.remove(2).items().remove(0),
            &format!("in {command} in a transaction"),
        );
    }
}

#[test]
fn every_command_is_refused_without_its_permission_and_nothing_changes() {
    let cluster = Cluster::start(2);
    let first = cluster.ports()[0];
    let second = cluster.ports()[1];
    let owner = cluster.owners()[annulet_ring::Slot::of_key(b"a").index()].unwrap();
    let mut admins = both_modes(first).map(Client::connect);
    for admin in &mut admins {
        assert_eq!(call(admin, "MSET {a}mine 5 {a}secret 5 {b}secret 5"), Value::ok());
    }
    let admin = &mut admins[0];
    let code = "#!lua name=l\nredis.register_function('call', function(_, args) return redis.call(unpack(args)) end)";
    assert_eq!(admin.call(&["FUNCTION", "LOAD", code]).text(), "l");
    assert_eq!(call(admin, "ACL SETUSER u on >pw"), Value::ok());
    // In each database one node runs the command itself, and the other one would forward it.
    let mut clients = [
        first.into(),
        second.into(),
        unsharded(first),
        unsharded(second),
        (owner + CLUSTER).into(),
    ]
    .map(|it| log_in(it, "u"));
    let other_state = || {
        let reads = [
            "TTL {a}mine",
            "TTL {a}secret",
            "TTL {b}secret",
            "CONFIG GET *",
            "ACL USERS",
            "FUNCTION LIST",
        ];
        both_modes(first).map(|it| reads.map(|read| call(&mut Client::connect(it), read)))
    };
    let state_before = other_state();
    let specs = || {
        TABLE.iter().filter(|it| {
            !it.flags.contains(Flags::NO_AUTH)
                && (!it.flags.contains(Flags::CONTAINER) || it.arity.accepts(1))
        })
    };
    let mut check = |rules: &str, specs: Vec<&&Spec>, keys: [&str; 2], reason: &str| {
        assert_eq!(call(admin, &format!("ACL SETUSER u reset on >pw {rules}")), Value::ok());
        assert!(!specs.is_empty());
        for spec in specs {
            clients
                .iter_mut()
                .for_each(|it| assert_refused(it, spec, &request(spec, keys), reason));
        }
    };
    for spec in specs() {
        let reason = format!("User u has no permissions to run the '{}' command", spec.name);
        check(
            &format!("~* &* +@all -{}", spec.name),
            vec![spec],
            ["{a}mine", "{a}secret"],
            &reason,
        );
    }
    let with_keys = || specs().filter(|it| !matches!(it.keys, Keys::None | Keys::Channels { .. }));
    // With the second pair the command would be split.
    for keys in [["{a}mine", "{a}secret"], ["{a}mine", "{b}secret"]] {
        check("~*mine +@all", with_keys().collect(), keys, "No permissions to access a key");
    }
    // As in Redis, XREADGROUP only reads its keys, and so does a BITFIELD without SET and INCRBY.
    let writes =
        with_keys().filter(|it| it.is_write() && !matches!(it.name, "xreadgroup" | "bitfield"));
    check(
        "%R~* ~*mine +@all",
        writes.collect(),
        ["{a}secret"; 2],
        "No permissions to access a key",
    );
    let with_channels = specs()
        .filter(|it| matches!(it.run, Run::PubSub(PubSub::Publish(_) | PubSub::Subscribe(_))));
    check(
        "~* &other +@all",
        with_channels.collect(),
        [""; 2],
        "No permissions to access a channel",
    );
    for admin in &mut admins {
        assert_eq!(texts(call(admin, "MGET {a}mine {a}secret {b}secret")), ["5"; 3]);
        assert_eq!(call(admin, "DBSIZE").integer(), 3);
    }
    assert_eq!(other_state(), state_before);
}
