//! LCS: reads its values as MGET does, here or at their owner, and compares them in steps while no slot is locked.

use std::rc::Rc;

use annulet_commands::Lcs;
use annulet_net::clock;
use annulet_resp::{Args, Error, Reply};
use annulet_store::Db;
use tokio::sync::Semaphore;

use super::barrier::BarrierCommand;
use super::frame::RequestHead;
use super::shared::{ConnectionState, Request};
use super::split::SplitRequest;
use super::{barrier, chunked, split};
use crate::util::time_slice::TimeSlice;

/// Steps of a comparison between two reads of the clock.
const STEPS: usize = 32 * 1024;

/// Allows one comparison at a time in the process: each may take a whole processor and 16 MiB besides its strings.
static TURN: Semaphore = Semaphore::const_new(1);

/// Checks the arguments before the command is started.
pub(super) fn check(args: Args<'_>, db: Db) -> Result<(), Error> {
    match db.slot_of(args.at(1)) == db.slot_of(args.at(2)) {
        true => Ok(()),
        false => Err(Error::CrossSlot),
    }
}

/// Runs a command that [`check`] has accepted.
pub(super) fn spawn(shared: &Rc<ConnectionState>, request: Request<'_>) {
    barrier::spawn(shared, request, async |shared, command, out| {
        run(shared, command, &mut Reply::new(out, command.head.version)).await
    });
}

async fn run(
    shared: &ConnectionState,
    command: &BarrierCommand,
    reply: &mut Reply<'_>,
) -> Result<(), Error> {
    let args = command.args.as_args();
    let _turn = TURN.acquire().await;
    let request = Lcs::request(args);
    let spec = annulet_commands::find_internal(request.as_args().name()).ok_or(Error::Syntax)?;
    let split = SplitRequest {
        head: RequestHead { spec, ..command.head },
        args: request.as_args(),
        deadline: clock::boot_millis() + shared.node.config.forward_timeout_ms,
    };
    chunked::check_slot(shared, &split).await?;
    let [a, b] = split::run_parts(shared, &split, 0..2).await?.into_strings();
    let lcs = Lcs::parse(args)?;
    let mut comparison = lcs.compare(a, b)?;
    let mut pause = TimeSlice::new();
    while !comparison.go_on(STEPS) {
        pause.step().await;
    }
    lcs.write(&comparison, reply);
    Ok(())
}
