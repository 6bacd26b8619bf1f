//! Keyspace notifications: commands of every type have the events that a real server publishes.

use annulet_commands::{
    CommandTable, Context, Dispatcher, EventClasses, EventCollector, KeyEvent, ScriptCache, resolve,
};
use annulet_resp::{Error, OwnedArgs, Reply, Version};
use annulet_store::{Db, Keyspace, UnixMillis};
use bytes::BytesMut;

use crate::harness::words;

/// Commands and their events, in order. `scripts/checks/differential --events` compares random commands.
const EXPECTED: &str = include_str!("events/commands.txt");

/// Runs a command in an unsharded database, where any keys may be used together. Returns its events, `None` if annulet does not
/// have the command.
fn events(keyspace: &Keyspace<()>, now: u64, command: &str) -> Option<String> {
    let db = Db::unsharded(0).expect("a database");
    let request = OwnedArgs::from_iter(words::split(command));
    let args = request.as_args();
    let spec = match resolve(args) {
        Err(Error::UnknownCommand { .. }) => return None,
        spec => spec.unwrap_or_else(|error| panic!("{command}: {error:?}")),
    };
    let mut guard = keyspace.lock(db.slot().expect("its slot"));
    let scripts = ScriptCache::default();
    let mut context = Context::single(UnixMillis(now), db, guard.entries());
    let classes = EventClasses::parse("KEAnm").expect("classes");
    context.collect_events(Box::new(EventCollector::of(classes)));
    let mut out = BytesMut::new();
    let reply = &mut Reply::new(&mut out, Version::Resp2);
    context
        .atomically(&CommandTable, &scripts, |cx| CommandTable.call(cx, spec, args, true, reply))
        .expect("no rollback");
    let events = context.take_events(spec, args).expect("events are collected");
    let event =
        |event: &KeyEvent| format!("{} {}", event.name, String::from_utf8_lossy(&event.key));
    Some(events.list.iter().map(event).collect::<Vec<_>>().join(", "))
}

#[test]
fn every_command_has_the_events_of_redis_in_their_order() {
    let keyspace = Keyspace::new(7, |_| ());
    let mut wrong = Vec::new();
    for line in EXPECTED.lines().filter(|line| !line.starts_with('#')) {
        let (command, expected) = line.split_once(" ->").expect("an arrow");
        let Some(found) = events(&keyspace, 1_700_000_000_123, command) else { continue };
        if found != expected.trim() {
            wrong.push(format!("{line}\n    found: {found}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_key_has_expired_before_the_command_that_finds_it_changes_it() {
    let keyspace = Keyspace::new(7, |_| ());
    for (now, command, expected) in [
        (1000, "SET key 1 PX 10", "new key, set key, expire key"),
        (1009, "INCR key", "incrby key"),
        (1010, "INCR key", "expired key, new key, incrby key"),
    ] {
        assert_eq!(events(&keyspace, now, command).as_deref(), Some(expected));
    }
}
