//! One long poll of a blocking command whose keys are in several slots (R40).
//!
//! The command itself runs as an interactive transaction, which takes at most one element and keeps the priority among the keys. While it
//! finds none, each key has a request at its owner that only *reports* an element. Such a request takes nothing, so it may be lost or
//! dropped at any time.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::Poll;

use annulet_commands::{BlockingSpec, Keys, READ_PARTS, Run, TransactionPart};
use annulet_net::clock;
use annulet_resp::encoded::{is_null, string_of};
use annulet_resp::{Error, OwnedArgs};

use super::{LongPoll, ask};
use crate::exec::blocking::WaitOutcome;
use crate::exec::call::RequestHead;
use crate::peer::PeerResponse;
use crate::session::barrier::BarrierCommand;
use crate::session::connection::features::RemoteWait;
use crate::session::connection::state::ConnectionState;
use crate::session::retry::Retry;
use crate::session::routing::commit::interactive;
use crate::session::routing::split::{self, SplitRequest};
use crate::state::stats::Completion;
use crate::util::encode;
use crate::util::notify::Cancellation;

/// A client that is blocked already goes on waiting after these errors, as it does in one slot.
const PASSING_ERRORS: [&str; 3] = ["BUSY", "NOREPLICAS", "MISCONF"];

/// Lets the command wait for the budget of `turn`, and runs it whenever one of its keys may have an element.
pub(super) async fn poll(
    shared: &Rc<ConnectionState>,
    command: &BarrierCommand,
    turn: LongPoll,
    mut args: OwnedArgs,
    cancellation: &Cancellation,
) -> Result<WaitOutcome, Error> {
    let head = RequestHead { db: turn.db, ..command.head };
    let began_ms = clock::boot_millis();
    let mut has_waited = turn.has_waited;
    if !has_waited && matches!(head.spec.run, Run::Blocking(BlockingSpec { pin: Some(_), .. })) {
        args = match pin(shared, head, args).await {
            Err(error) if is_retried(&error) => return Ok(WaitOutcome::NotRun),
            pinned => pinned?,
        };
    }
    loop {
        if has_waited {
            let budget_ms = (began_ms + turn.budget_ms).saturating_sub(clock::boot_millis());
            match first_report(shared, command, LongPoll { budget_ms, ..turn }, &args, cancellation)
                .await?
            {
                WaitOutcome::Reply(_) => {}
                WaitOutcome::Again(_) => return Ok(WaitOutcome::Again(args)),
                WaitOutcome::NotRun => return Ok(WaitOutcome::NotRun),
            }
        }
        let blocked_ms = if has_waited { clock::boot_millis() - began_ms } else { 0 };
        match take(shared, head, args.clone(), has_waited.then(|| cancellation.clone())).await {
            // The caller keeps the pinned arguments for later polls.
            Ok(done) if is_null(&done.reply) && turn.budget_ms == 0 => {
                return Ok(WaitOutcome::Again(args));
            }
            Ok(done) if is_null(&done.reply) => has_waited = true,
            Ok(mut done) => {
                done.report.blocked_micros = u32::try_from(blocked_ms * 1000).unwrap_or(u32::MAX);
                return Ok(WaitOutcome::Reply(done.into()));
            }
            Err(error @ Error::Indeterminate { .. }) => return Err(error),
            Err(_) if has_gone(shared) || has_waited && cancellation.is_cancelled() => {
                return Ok(WaitOutcome::NotRun);
            }
            Err(error)
                if is_retried(&error) || has_waited && PASSING_ERRORS.contains(&&*error.code()) =>
            {
                return Ok(WaitOutcome::NotRun);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Returns whether the caller tries again after an error, until its timeout. The database may have got its other mode, for example.
fn is_retried(error: &Error) -> bool {
    error.code() == "TRYAGAIN"
}

fn has_gone(shared: &ConnectionState) -> bool {
    shared.is_abandoned() || shared.client.is_closing()
}

/// Runs the command once without waiting. It takes no element for a client that has gone, or whose wait has been cancelled.
async fn take(
    shared: &Rc<ConnectionState>,
    head: RequestHead,
    args: OwnedArgs,
    cancellation: Option<Cancellation>,
) -> Result<Completion, Error> {
    let shared = Rc::clone(shared);
    // The task of the command is dropped when its client leaves.
    let transaction = tokio::task::spawn_local(async move {
        let is_wanted =
            || !has_gone(&shared) && cancellation.as_ref().is_none_or(|it| !it.is_cancelled());
        let split = SplitRequest { head, args: args.as_args() };
        let report = RefCell::default();
        let reply =
            interactive::run(&shared, &split, &report, &mut Retry::new(&shared.node), &is_wanted)
                .await?;
        Ok(Completion { reply, report: report.into_inner() })
    });
    transaction
        .await
        .unwrap_or_else(|_| Err(Error::Indeterminate { reason: "The node is stopping".to_owned() }))
}

/// Waits at the owner of each key, and returns the first outcome. The other requests end then.
async fn first_report(
    shared: &Rc<ConnectionState>,
    command: &BarrierCommand,
    turn: LongPoll,
    args: &OwnedArgs,
    cancellation: &Cancellation,
) -> Result<WaitOutcome, Error> {
    let spec = command.head.spec;
    let args = args.as_args();
    // BLMOVE waits for its source, which also stands in for its destination.
    let copies = if matches!(spec.keys, Keys::Two(..)) { 2 } else { 1 };
    let wait = async |(index, position): (usize, usize)| {
        let slot = turn.db.slot_of(args.at(position));
        let turn = LongPoll { slot, has_waited: true, only_reports: true, ..turn };
        let request = spec.with_keys(args, &[index; 2][..copies]);
        ask(
            shared,
            command,
            turn,
            request,
            cancellation,
            &mut Retry::new(&shared.node),
            &Cell::new(0),
        )
        .await
    };
    let mut waits: Vec<_> =
        spec.awaited_keys(args).enumerate().map(|key| Box::pin(wait(key))).collect();
    let first = std::future::poll_fn(|cx| {
        waits
            .iter_mut()
            .map(|wait| wait.as_mut().poll(cx))
            .find(Poll::is_ready)
            .unwrap_or(Poll::Pending)
    });
    tokio::select! {
        biased;
        () = cancellation.cancelled() => Ok(WaitOutcome::NotRun),
        outcome = first => outcome,
    }
}

/// Waits for the response of another node. If this future is dropped or the response is lost, the request ends there too.
pub(super) async fn await_report(
    wait: RemoteWait,
    response: impl Future<Output = PeerResponse>,
) -> PeerResponse {
    struct WaitGuard(Option<RemoteWait>);

    impl Drop for WaitGuard {
        fn drop(&mut self) {
            self.0.iter().for_each(|wait| wait.link.end_wait(wait.id));
        }
    }

    let mut guard = WaitGuard(Some(wait));
    let response = response.await;
    guard.0.take_if(|_| !matches!(response, PeerResponse::Unknown { .. }));
    response
}

/// Replaces each `$` of an XREAD with the last ID of its stream. All those IDs are read at one moment.
async fn pin(
    shared: &ConnectionState,
    head: RequestHead,
    args: OwnedArgs,
) -> Result<OwnedArgs, Error> {
    let mut words: Vec<_> = args.as_args().iter().collect();
    let keys = head.spec.keys.positions(args.as_args());
    let distance = keys.len();
    let keys: Vec<_> = keys.filter(|at| words[at + distance] == b"$").collect();
    if keys.is_empty() {
        return Ok(args);
    }
    let mut request = OwnedArgs::from_iter([READ_PARTS.name]);
    for key in keys.iter().map(|at| words[*at]) {
        request.push(key);
        let part = encode::request(OwnedArgs::from_iter([b"*last-id", key]).as_args());
        request.push(&TransactionPart::Continuation(&part).encode());
    }
    let split =
        SplitRequest { head: RequestHead { spec: &READ_PARTS, ..head }, args: request.as_args() };
    let ids = split::run_parts(shared, &split, &RefCell::default(), u64::MAX).await?;
    for (at, id) in keys.into_iter().zip(ids.elements()) {
        words[at + distance] = string_of(id).unwrap_or(b"$");
    }
    Ok(words.into_iter().collect())
}
