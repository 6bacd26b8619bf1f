//! Runs a command on slots that are locked already, or else by a plan of calls to the owners of its keys.

use annulet_catalogue::{Flags, is_subcommand};
use annulet_resp::{Args, Error, Reply, reply_too_large};

use super::{fetch, whole_database};
use crate::api::context::{CallMode, Context, Cost, OwnerCalls, PubSubMessage, SlotContext};
use crate::api::database::check_nested_flushall;
use crate::api::group::Group;
use crate::api::partial_result::PartialResult;
use crate::api::plans;
use crate::api::spec::{BlockingSpec, Outcome, PubSub, Run, Spec};
use crate::families::key::scan::{ScanArgs, ScanPage};
use crate::util::glob::Glob;

/// Bytes of keys that are compared at a time.
const COMPARED_BYTES: usize = 1024 * 1024;

/// Implements [`Dispatcher::call`](crate::Dispatcher::call).
pub(super) fn call(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    has_change_records: bool,
    reply: &mut Reply<'_>,
) -> Outcome {
    cx.nested()?.check()?;
    let supervisor = cx.nested()?.supervisor;
    let start = reply.position();
    let is_in_script = cx.nested()?.progress.is_in_script;
    supervisor.observe(spec, args, is_in_script);
    let began = supervisor.start_timer(spec, args);
    let mut outcome = if spec.is_script() {
        run(cx, spec, args, reply)
    } else if !holds_keys(cx, spec, args, is_in_script) {
        run_remotely(cx, spec, args, reply)
    } else if spec.is_slow_with(args) && cx.budget(Cost::Unknown).is_err() {
        Err(Error::NeedsOffload)
    } else if let Err(error) = cx.load_values(spec, args) {
        Err(error)
    } else if spec.flags.contains(Flags::WRITE) {
        cx.nested_write(spec.keys.positions(args).map(|at| args.at(at)), |cx| {
            run(cx, spec, args, reply)
        })
    } else {
        run(cx, spec, args, reply)
    };
    cx.note_events(spec, args);
    if outcome.is_ok() {
        cx.report_sampled_keys(spec, args);
    }
    // Redis has neither of these errors, so no script or transaction is prepared to go on after them.
    if let Err(error) = &outcome
        && error.is_interruption()
    {
        cx.nested()?.abort(error.clone());
    } else if reply.check_room(0).is_err() || reply.has_overflowed() {
        outcome = Err(cx.nested()?.abort(reply_too_large()));
    }
    if let Err(error) = &outcome {
        cx.nested()?.note_error(error);
        reply.truncate(start);
        reply.error(error);
        if spec.runs_other_commands() && cx.nested()?.check_not_aborted().is_ok() {
            supervisor.record_error(reply.since(start));
        }
    }
    if has_change_records {
        supervisor.record(spec, args, Some(began), reply.since(start));
    }
    cx.nested()?.check_restriction()
}

/// Returns whether all that a command names is in the locked slots.
fn holds_keys(cx: &Context<'_>, spec: &Spec, args: Args<'_>, is_in_script: bool) -> bool {
    match spec.run {
        Run::Slots { .. } | Run::Scan => cx.db().slot().is_some_and(|slot| cx.holds_slot(slot)),
        // An unsharded database has been checked as a whole.
        _ if is_in_script && !cx.db().is_unsharded() => {
            spec.keys.positions(args).all(|at| cx.holds_open(args.at(at)))
        }
        _ => spec.keys.positions(args).all(|at| cx.holds(args.at(at))),
    }
}

/// Runs a command whose keys are not in the locked slots. Outside an interactive transaction, its first call to an owner interrupts it.
#[inline(never)]
fn run_remotely(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    if let Run::Blocking(BlockingSpec { timeout, .. }) = spec.run {
        timeout(args)?;
    }
    cx.note_written(spec, args)?;
    if let Some(first) = spec.keys.first(args).filter(|_| !spec.needs_plan(args, cx.db())) {
        let mode = if spec.has_effects() { OwnerCalls::WRITE } else { CallMode::Read };
        let mut calls = OwnerCalls::new(cx, mode);
        calls.version = reply.version();
        calls.add(args.at(first), args.iter());
        let [answer] = cx.call_each(calls)?;
        reply.raw(&answer);
        return Ok(());
    }
    if spec.is_slow_with(args) {
        cx.budget(Cost::Unknown)?;
    }
    let plan = spec.extras.plan.unwrap_or(match spec.run {
        Run::Split { .. } => plans::split,
        Run::Slots { .. } | Run::Scan => whole_database::plan,
        _ => fetch::plan,
    });
    plan(cx, spec, args, reply)
}

/// Runs a client's request as an interactive transaction, within [`Context::atomically`] and without locked slots. An error of the command
/// becomes its reply, because it depends on keys that the commit still has to confirm.
///
/// # Errors
/// The reason why the transaction has to be rolled back.
pub fn run_interactively(
    cx: &mut Context<'_>,
    spec: &Spec,
    args: Args<'_>,
    reply: &mut Reply<'_>,
) -> Outcome {
    let start = reply.position();
    if spec.runs_other_commands() {
        run(cx, spec, args, reply)?;
    } else if let Err(error) = run_remotely(cx, spec, args, reply) {
        cx.nested()?.check_not_aborted()?;
        if error.is_interruption() || error.is_restriction() {
            return Err(error);
        }
        reply.truncate(start);
        reply.error(&error);
    }
    // The messages leave with the commit, which needs a slot.
    if cx.nested()?.has_published && !cx.has_written() {
        cx.call_owners(OwnerCalls::new(cx, CallMode::Probe).with(&[b"TYPE", b""]))?;
    }
    Ok(())
}

/// Runs a command on the slots of a context, without blocking. A script or a transaction has to run within
/// [`Context::atomically`]. If values may be spilled, [`Context::load_values`] has to be called first.
#[inline(always)]
pub fn run(cx: &mut Context<'_>, spec: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match spec.run {
        Run::Keys(run) => run(cx, args, reply),
        _ => run_any(cx, spec, args, reply),
    }
}

fn run_any(cx: &mut Context<'_>, spec: &Spec, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    match spec.run {
        Run::Keys(run) | Run::Split { run, .. } => run(cx, args, reply),
        Run::Blocking(BlockingSpec { run, timeout, .. }) => {
            // It does not wait here, and is refused nevertheless when its timeout is wrong.
            timeout(args)?;
            run(cx, args, reply)
        }
        Run::Slots { check, slot, finish, .. } => {
            check_nested_flushall(spec)?;
            let pattern = check(args)?;
            let gather = gather(cx, spec, |cx, gather| slot(cx, args, gather), pattern.as_ref())?;
            if spec.is_flush() {
                cx.report_flush();
            }
            gather.finish(finish, args, reply);
            Ok(())
        }
        Run::Scan => scan(cx, args, reply),
        Run::PubSub(PubSub::Publish(kind)) => {
            let channel = args.at(1).to_vec();
            let text = args.at(2).to_vec();
            let nested = cx.nested()?;
            let receivers = nested.supervisor.publish(PubSubMessage { kind, channel, text });
            nested.has_published = true;
            reply.integer(receivers.map_err(|error| nested.abort(error))? as i64);
            Ok(())
        }
        Run::PubSub(command @ (PubSub::Channels(_) | PubSub::Count(_) | PubSub::Patterns)) => {
            cx.nested()?.supervisor.inspect_channels(command, args, reply)
        }
        Run::Session(_) | Run::Node(..) => match spec.extras.without_session {
            Some(run) => run(cx, args, reply),
            None => Err(needs_connection(spec)),
        },
        Run::Transaction(_) | Run::PubSub(_) => Err(needs_connection(spec)),
    }
}

fn needs_connection(spec: &Spec) -> Error {
    let line = format!("ERR {} cannot run in a script", spec.name.to_ascii_uppercase());
    // A single Redis refuses the subcommands of CLUSTER too. Scripts catch that error to learn that there is no cluster.
    let fails_in_redis = spec.group == Group::Cluster && is_subcommand(spec.name);
    if fails_in_redis { Error::Other(line) } else { Error::Restriction(line) }
}

/// Runs a command that concerns a whole database on the slot in which all of it lies.
fn gather(
    cx: &mut Context<'_>,
    spec: &Spec,
    mut run: impl FnMut(&mut SlotContext<'_>, &mut PartialResult) -> Option<u64>,
    pattern: Option<&Glob<'_>>,
) -> Result<PartialResult, Error> {
    if spec.flags.contains(Flags::VISITS_ALL_KEYS) {
        let keys = cx.whole_database(0).map_or(0, |slot| slot.entries.total_len());
        cx.budget(Cost::Lookups(keys))?;
    }
    let check_not_killed =
        |cx: &mut Context<'_>| cx.nested().map_or(Ok(()), |nested| nested.check());
    let mut gather = PartialResult::new();
    let mut position = Some(0);
    while let Some(from) = position {
        let mut slot = cx.whole_database(from).ok_or(Error::NeedsOtherSlots)?;
        position = run(&mut slot, &mut gather);
        while pattern.is_some_and(|pattern| !gather.compare(pattern, COMPARED_BYTES)) {
            cx.budget(Cost::Unknown)?;
            check_not_killed(cx)?;
        }
        if pattern.is_some()
            && let Err(error) = gather.check_key_list(cx.temporary_bytes_max())
        {
            // Like any other limit, this one rolls back a script or a transaction.
            return Err(match cx.nested() {
                Ok(nested) => nested.abort(error),
                Err(_) => error,
            });
        }
        check_not_killed(cx)?;
    }
    // A script frees at once: it may flush any number of times before its slot is released.
    if cx.nested().is_err()
        && let Some(mut slot) = cx.whole_database(0)
    {
        gather.garbage.drain(..).for_each(|entries| slot.entries.discard_all(entries));
    }
    Ok(gather)
}

fn scan(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let scan = ScanArgs::parse(args)?;
    let db = cx.db();
    let only = db.slot().ok_or(Error::NeedsOtherSlots)?;
    let start = scan.cursor.map(|cursor| cursor.resume_in(db));
    let mut scanned = ScanPage::at(start.filter(|cursor| cursor.slot() == only));
    while !scan.is_done(&scanned) {
        let slot = cx.whole_database(0).ok_or(Error::NeedsOtherSlots)?;
        scan.step(&slot, &mut scanned);
        while !scan.compare(&mut scanned, COMPARED_BYTES) {
            cx.nested()?.check()?;
        }
        cx.nested()?.check()?;
        scanned.next = scanned.next.filter(|cursor| cursor.slot() == only);
    }
    scanned.write(db, reply);
    Ok(())
}

/// Refuses commands that may not be part of a transaction.
pub fn check_in_transaction(spec: &Spec) -> Outcome {
    match spec.flags.contains(Flags::NO_MULTI) {
        true => Err(Error::other("ERR Command not allowed inside a transaction")),
        false => Ok(()),
    }
}
