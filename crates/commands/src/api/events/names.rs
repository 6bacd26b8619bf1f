//! The names of events, by the rule in a command's row. Most events are called like their command, and belong to its type.

use annulet_resp::Args;

use super::{ChangedKey, EventClass, EventCollector, EventRule, MissRule};
use crate::api::group::Group;
use crate::api::spec::Spec;
use crate::api::value_condition::set_has_option;

/// The class and the name of an event.
type EventName = (EventClass, &'static str);

/// Adds the events of a command that has made these changes.
pub(super) fn add(
    events: &mut EventCollector,
    spec: &Spec,
    args: Args<'_>,
    changed: &[ChangedKey<'_>],
) {
    match (spec.extras.events, changed) {
        (EventRule::Silent, _) => {}
        // Each key may be in a slot of its own, or on another node.
        (rule @ (EventRule::Rename | EventRule::Move), _) => {
            let [from_name, to_name] = match rule {
                EventRule::Rename => ["rename_from", "rename_to"],
                _ => ["move_from", "move_to"],
            };
            let (from, to): (Vec<_>, Vec<_>) = changed.iter().partition(|it| it.is_removed);
            to.iter().for_each(|it| events.add(EventClass::New, it.db, "new", it.key));
            from.iter().for_each(|it| events.add(EventClass::Generic, it.db, from_name, it.key));
            to.iter().for_each(|it| events.add(EventClass::Generic, it.db, to_name, it.key));
        }
        (EventRule::Copy, [to]) => {
            events.add(EventClass::New, to.db, "new", to.key);
            events.add(EventClass::Generic, to.db, "copy_to", to.key);
        }
        (EventRule::ListMove, [source, ..]) => {
            let (pop, push) = ends_of_move(args);
            let destination = changed.last().unwrap_or(source);
            add_change(events, destination, &[(EventClass::List, push)]);
            add_change(events, source, &[(EventClass::List, pop)]);
        }
        (EventRule::SetMove, [source, rest @ ..]) => {
            add_change(events, source, &[(EventClass::Set, "srem")]);
            rest.iter().for_each(|it| add_change(events, it, &[(EventClass::Set, "sadd")]));
        }
        _ => {
            let name = name(spec, args);
            let deadline = deadline(spec, args);
            let names = [Some(name), deadline].into_iter().flatten().collect::<Vec<_>>();
            changed.iter().for_each(|change| add_change(events, change, &names));
        }
    }
}

/// Adds the events of one key: `new` before the given ones if it did not exist, `del` after them if it is gone.
fn add_change(events: &mut EventCollector, change: &ChangedKey<'_>, names: &[EventName]) {
    let &ChangedKey { db, key, is_new, is_removed, exists } = change;
    if is_new {
        events.add(EventClass::New, db, "new", key);
    }
    if exists || !is_removed {
        names.iter().for_each(|&(class, name)| events.add(class, db, name, key));
    }
    if !exists {
        events.add(EventClass::Generic, db, "del", key);
    }
}

/// Returns the event of a command that has changed the value of a key.
fn name(spec: &Spec, args: Args<'_>) -> EventName {
    let name = match spec.extras.events {
        EventRule::Named(name) => name,
        EventRule::SetAndExpire | EventRule::SetOneKey | EventRule::SetManyKeys => "set",
        EventRule::SetFields => "hset",
        EventRule::KeyDeadline if is_word(args, 2, "persist") => {
            return (EventClass::Generic, "persist");
        }
        EventRule::KeyDeadline => return (EventClass::Generic, "expire"),
        EventRule::FieldDeadline if is_word(args, 2, "persist") => "hpersist",
        EventRule::FieldDeadline => "hexpire",
        EventRule::SortStore => return (EventClass::List, "sortstore"),
        EventRule::ListPop if is_word(args, after_keys(spec, args), "left") => "lpop",
        EventRule::ListPop => "rpop",
        EventRule::SortedSetPop if is_word(args, after_keys(spec, args), "min") => "zpopmin",
        EventRule::SortedSetPop => "zpopmax",
        EventRule::SortedSetAdd if is_increment(args) => "zincr",
        _ => spec.name,
    };
    let class = match spec.group {
        Group::String | Group::Bitmap | Group::HyperLogLog => EventClass::String,
        Group::List => EventClass::List,
        Group::Set => EventClass::Set,
        Group::Hash => EventClass::Hash,
        Group::SortedSet | Group::Geo => EventClass::SortedSet,
        Group::Stream => EventClass::Stream,
        _ => EventClass::Generic,
    };
    (class, name)
}

/// Returns the second event of a command that has set a value together with a deadline.
fn deadline(spec: &Spec, args: Args<'_>) -> Option<EventName> {
    let options = ["ex", "px", "exat", "pxat"];
    let has_deadline = |from| options.iter().any(|it| has_option(args, from, it));
    match spec.extras.events {
        EventRule::SetAndExpire => Some((EventClass::Generic, "expire")),
        EventRule::SetOneKey if options.iter().any(|it| set_has_option(args, it)) => {
            Some((EventClass::Generic, "expire"))
        }
        EventRule::SetManyKeys if has_deadline(after_keys(spec, args) + 1) => {
            Some((EventClass::Generic, "expire"))
        }
        EventRule::SetFields if has_deadline(2) => Some((EventClass::Hash, "hexpire")),
        _ => None,
    }
}

/// Returns the names of the two events of a command that moves an element between lists.
fn ends_of_move(args: Args<'_>) -> (&'static str, &'static str) {
    // RPOPLPUSH and BRPOPLPUSH have no words for the ends.
    (
        if is_word(args, 3, "left") { "lpop" } else { "rpop" },
        if is_word(args, 4, "right") { "rpush" } else { "lpush" },
    )
}

/// Returns whether the argument at a position is this word.
fn is_word(args: Args<'_>, at: usize, word: &str) -> bool {
    args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
}

/// Returns whether one of the options from `from` on is this word.
fn has_option(args: Args<'_>, from: usize, word: &str) -> bool {
    let mut options = (from..args.len()).take_while(|at| !is_word(args, *at, "fields"));
    options.any(|at| is_word(args, at, word))
}

/// Returns whether INCR is among the options of ZADD, which come before the first score.
fn is_increment(args: Args<'_>) -> bool {
    let is_option = |at| ["nx", "xx", "gt", "lt", "ch"].iter().any(|it| is_word(args, at, it));
    (2..args.len()).find(|at| !is_option(*at)).is_some_and(|at| is_word(args, at, "incr"))
}

/// Returns the position after the keys of a command such as LMPOP.
fn after_keys(spec: &Spec, args: Args<'_>) -> usize {
    spec.keys.positions(args).last().map_or(args.len(), |last| last + 1)
}

/// Returns whether the command reports a key that it has looked for and that does not exist.
pub(super) fn reports_miss(spec: &Spec, args: Args<'_>, key: &[u8]) -> bool {
    match spec.extras.misses {
        MissRule::UnlessWrite => !spec.is_write(),
        MissRule::Always => true,
        MissRule::Never => false,
        MissRule::If(reports) => reports(args, key),
    }
}
