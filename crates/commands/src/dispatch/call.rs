//! Runs a command on slots that are locked already, for transactions and scripts.

use annulet_catalogue::Flags;
use annulet_resp::{Args, Error, Reply, reply_too_large};

use super::table;
use crate::api::context::{Context, PubSubMessage, SlotContext};
use crate::api::database::check_nested_flushall;
use crate::api::group::Group;
use crate::api::partial_result::PartialResult;
use crate::api::spec::{BlockingSpec, Outcome, PubSub, Run, Spec};
use crate::families::connection::ping;
use crate::families::key::scan::{ScanArgs, ScanCursor, ScanPage};
use crate::families::server::time;
use crate::util::glob::Glob;

/// Bytes of keys that are compared at a time.
const COMPARED_BYTES: usize = 1024 * 1024;

/// Why a script or a transaction ends early.
pub(crate) const TOO_LONG: &str = "the script or transaction has computed for too long";

/// Runs a command on the locked slots and writes its reply, which may be an error. Returns whether it succeeded.
pub(super) fn call(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> bool {
    let start = reply.position();
    let mut outcome = run(cx, spec, args, reply);
    // Writes check before they change anything.
    if spec.flags.contains(Flags::READ) {
        outcome = outcome.and_then(|()| reply.check_room(0));
    }
    if reply.is_too_long() {
        outcome = Err(reply_too_large());
    }
    cx.note_call(table::number(spec), &outcome);
    cx.add_events(spec, args);
    if let Err(error) = &outcome {
        reply.truncate(start);
        reply.error(error);
    }
    outcome.is_ok()
}

fn run(cx: &mut Context<'_>, spec: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    cx.check_not_offloaded()?;
    if !cx.has_time_for(spec) {
        return Err(Error::Other(format!("ERR not run: {TOO_LONG}")));
    }
    if spec.keys.positions(args).any(|position| !cx.holds(args.at(position))) {
        return Err(Error::CrossSlot);
    }
    if spec.flags.contains(Flags::WRITE) {
        cx.begin_write(spec)?;
    }
    // A script does so itself before its first change.
    if !spec.flags.contains(Flags::READ) && spec.group != Group::Scripting {
        cx.lift_cost_limit();
    }
    match spec.run {
        Run::Keys(run) | Run::Split { run, .. } => run(cx, args, reply),
        Run::Blocking(BlockingSpec { run, timeout, .. }) => {
            // It does not wait here, and is refused nevertheless when its timeout is wrong.
            timeout(args)?;
            run(cx, args, reply)
        }
        Run::Slots { check, slot, finish } => {
            check_nested_flushall(spec, cx.db())?;
            let pattern = check(args)?;
            let gather = gather(cx, spec, |cx, gather| slot(cx, args, gather), pattern.as_ref())?;
            match finish {
                Some(finish) => finish(&gather, args, reply),
                None => {
                    reply.array(gather.items_len());
                    gather.items().for_each(|item| reply.bulk(item));
                }
            }
            Ok(())
        }
        Run::Scan => scan(cx, spec, args, reply),
        Run::PubSub(PubSub::Publish(kind)) => {
            let (channel, text) = (args.at(1).to_vec(), args.at(2).to_vec());
            reply.integer(cx.publish(PubSubMessage { kind, channel, text })? as i64);
            Ok(())
        }
        Run::Session(_) => without_session(cx, spec, args, reply),
        Run::Transaction(_) | Run::PubSub(_) => Err(needs_connection(spec)),
    }
}

/// Runs a command without keys whose reply does not depend on the connection.
fn without_session(
    cx: &Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    match spec.name {
        "ping" => ping::write(args, reply)?,
        "echo" => reply.bulk(args.at(1)),
        "time" => time::write(cx.now_micros(), reply),
        _ => return Err(needs_connection(spec)),
    }
    Ok(())
}

fn needs_connection(spec: &Spec) -> Error {
    Error::Other(format!("ERR {} cannot run in a script", spec.name.to_ascii_uppercase()))
}

/// Runs a command that concerns a whole database on the slot in which all of it lies.
fn gather(
    cx: &mut Context<'_>,
    spec: &Spec,
    mut run: impl FnMut(&mut SlotContext<'_>, &mut PartialResult) -> Option<u64>,
    pattern: Option<&Glob<'_>>,
) -> Result<PartialResult, Error> {
    let (mut gather, mut position) = (PartialResult::new(), Some(0));
    while let Some(from) = position {
        let mut slot = cx.whole_database(from).ok_or_else(|| needs_all_slots(spec))?;
        position = run(&mut slot, &mut gather);
        while pattern.is_some_and(|pattern| !gather.compare(pattern, COMPARED_BYTES)) {}
    }
    Ok(gather)
}

fn scan(cx: &mut Context<'_>, spec: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let scan = ScanArgs::parse(args)?;
    let only = cx.db().slot().ok_or_else(|| needs_all_slots(spec))?;
    let mut scanned = ScanPage::at(match scan.cursor {
        Some(ScanCursor::START) => Some(ScanCursor::at(only)),
        cursor => cursor.filter(|cursor| cursor.slot() == only),
    });
    while !scan.is_done(&scanned) {
        let slot = cx.whole_database(0).ok_or_else(|| needs_all_slots(spec))?;
        scan.step(&slot, &mut scanned);
        while !scan.compare(&mut scanned, COMPARED_BYTES) {}
        scanned.next = scanned.next.filter(|cursor| cursor.slot() == only);
    }
    scanned.write(reply);
    Ok(())
}

fn needs_all_slots(spec: &Spec) -> Error {
    Error::Other(format!(
        "ERR {} covers the keys of all nodes; in a transaction or a script it runs on the unsharded port only (7401 by default)",
        spec.name.to_ascii_uppercase()
    ))
}

/// Refuses commands that may not be part of a transaction.
pub fn check_in_transaction(spec: &Spec) -> Outcome {
    match spec.flags.contains(Flags::NO_MULTI) {
        true => Err(Error::Other("ERR Command not allowed inside a transaction".to_owned())),
        false => Ok(()),
    }
}
