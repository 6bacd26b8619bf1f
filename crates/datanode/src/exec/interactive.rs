//! Runs the commands of an interactive transaction on the node of its client, which locks no slot for that.
//!
//! Scripts and plans are plain functions that wait for the replies of other nodes. So each transaction has a stack of its own. That is a
//! coroutine on the calling worker, unless the transaction is slow and needs a thread.

use std::cell::RefCell;
use std::sync::{Arc, mpsc};

use annulet_commands::{Context, OwnerAnswer, OwnerRequest};
use annulet_net::task;
use annulet_resp::{Error, Reply};
use annulet_store::UnixMillis;
use bytes::BytesMut;
use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::call::OwnedCall;
use super::invocation::Invocation;
use super::messages;
use super::offload::permits_per_checkout;
use super::supervisor::{self, RunMode};
use crate::node::Node;
use crate::state::slots::busy::OffloadedCall;
use crate::state::stats::CallReport;
use crate::state::workers::Worker;

/// A worker runs at most this many interactive transactions at a time. Each may have a Lua engine and replies of a few megabytes.
const COROUTINES_MAX: usize = 32;

/// The size of a coroutine's stack in bytes, which is that of a thread. Only the pages that it has used take memory.
const STACK_BYTES: usize = 2 * 1024 * 1024;

/// What the commands of a transaction have produced, besides the workspaces at the owners.
pub(crate) struct InteractiveResult {
    /// The client's reply, or the reason for a rollback.
    pub(crate) reply: Result<BytesMut, Error>,
    /// The encoded messages, in their order.
    pub(crate) messages: Vec<u8>,
    pub(crate) report: CallReport,
}

/// Why the commands of a transaction have stopped.
pub(crate) type Suspension = CoroutineResult<OwnerRequest, InteractiveResult>;

/// The coroutines of one worker.
struct CoroutinePool {
    permits: Arc<Semaphore>,
    stacks: RefCell<Vec<DefaultStack>>,
}

impl Default for CoroutinePool {
    fn default() -> Self {
        Self { permits: Arc::new(Semaphore::new(COROUTINES_MAX)), stacks: RefCell::default() }
    }
}

/// The running commands of one attempt. If it is dropped, their next call to an owner fails and ends them.
pub(crate) struct InteractiveRun<'w> {
    worker: &'w Worker,
    stack: Option<Stack>,
}

enum Stack {
    Coroutine(Coroutine<Option<OwnerAnswer>, OwnerRequest, InteractiveResult>),
    Thread(mpsc::Sender<OwnerAnswer>, UnboundedReceiver<Suspension>),
}

/// Waits until a transaction may begin. A slow one takes a thread, and may take much memory.
pub(crate) async fn admit(
    node: &Node,
    worker: &Worker,
    is_slow: bool,
) -> Option<OwnedSemaphorePermit> {
    let (permits, count) = match is_slow {
        true => (
            Arc::clone(&node.slots.busy.coordinator_threads),
            permits_per_checkout(node.memory.budget.bytes()),
        ),
        false => (Arc::clone(&worker.local::<CoroutinePool>().permits), 1),
    };
    permits.acquire_many_owned(count).await.ok()
}

impl<'w> InteractiveRun<'w> {
    /// Prepares the commands of a call that has been [admitted](admit). Only a slow call has `offloaded`. The commands take `now` for the time.
    ///
    /// # Errors
    /// When there is no memory for a stack.
    pub(crate) fn new(
        (node, worker): (&Arc<Node>, &'w Worker),
        (call, now): (&Arc<OwnedCall>, UnixMillis),
        offloaded: Option<Arc<OffloadedCall>>,
        permit: Option<OwnedSemaphorePermit>,
    ) -> Result<Self, Error> {
        // The simulator has only one thread.
        let needs_thread = offloaded.is_some() && !cfg!(annulet_sim);
        let node = Arc::clone(node);
        let call = Arc::clone(call);
        let work = move |owners: &dyn Fn(OwnerRequest) -> Option<OwnerAnswer>| {
            let _permit = permit;
            let ended = || Err(Error::other("ERR the attempt has ended"));
            run(&node, (&call, now), offloaded, &|request| owners(request).unwrap_or_else(ended))
        };
        let stack = if needs_thread {
            let (answers, answered) = mpsc::channel();
            let (suspend, suspensions) = unbounded_channel();
            task::blocking(move || {
                let result = work(&|request| {
                    suspend.send(Suspension::Yield(request)).ok()?;
                    answered.recv().ok()
                });
                drop(suspend.send(Suspension::Return(result)));
            });
            Stack::Thread(answers, suspensions)
        } else {
            let spare = worker.local::<CoroutinePool>().stacks.borrow_mut().pop();
            let stack = spare.map_or_else(|| DefaultStack::new(STACK_BYTES), Ok);
            let stack = stack
                .map_err(|error| Error::Other(format!("OOM the command got no stack: {error}")))?;
            Stack::Coroutine(Coroutine::with_stack(stack, |yielder, _| {
                work(&|request| yielder.suspend(request))
            }))
        };
        Ok(Self { worker, stack: Some(stack) })
    }

    /// Lets the commands go on until they call owners or end. The first call has no `answer`, and each later one has that to the last request.
    pub(crate) async fn resume(&mut self, answer: Option<OwnerAnswer>) -> Suspension {
        match self.stack.as_mut().expect("only the drop takes the stack") {
            Stack::Coroutine(coroutine) => coroutine.resume(answer),
            Stack::Thread(answers, suspensions) => {
                // A thread that has gone shows below.
                let _ = answer.map(|answer| answers.send(answer));
                suspensions.recv().await.unwrap_or_else(|| {
                    let reply = Err(Error::other("ERR the node is shutting down"));
                    Suspension::Return(InteractiveResult {
                        reply,
                        messages: Vec::new(),
                        report: CallReport::default(),
                    })
                })
            }
        }
    }
}

impl Drop for InteractiveRun<'_> {
    fn drop(&mut self) {
        if let Some(Stack::Coroutine(mut coroutine)) = self.stack.take() {
            // Dropping a suspended coroutine would unwind through Lua. The first error aborts the commands, so this loop is short.
            while !coroutine.done() {
                coroutine.resume(None);
            }
            self.worker.local::<CoroutinePool>().stacks.borrow_mut().push(coroutine.into_stack());
        }
    }
}

fn run(
    node: &Node,
    (call, now): (&OwnedCall, UnixMillis),
    offloaded: Option<Arc<OffloadedCall>>,
    owners: &dyn Fn(OwnerRequest) -> OwnerAnswer,
) -> InteractiveResult {
    let mut out = BytesMut::new();
    let reply = &mut Reply::new(&mut out, call.head.version);
    let call = &call.call();
    let mut invocation = Invocation { offloaded: offloaded.as_deref(), ..Invocation::new(node) };
    let context = &mut Context::new(now, call.db, []);
    context.set_limits(&node.memory.commands);
    match &offloaded {
        // SCRIPT KILL finds it there.
        Some(offloaded) => drop(node.slots.busy.check_out(offloaded, &mut [])),
        None => context.limit_cost(),
    }
    let began = node.stats.calls.start_timer(call.spec, call.args);
    let outcome =
        supervisor::run(&mut invocation, call, context, reply, RunMode::Interactive(owners));
    invocation.report.timing = node.stats.calls.stop_timer(call.spec, call.args, began);
    offloaded.iter().for_each(|it| _ = node.slots.busy.remove(it));
    let messages = invocation.deferred.take().map(|it| messages::encode(&it.messages));
    InteractiveResult {
        reply: outcome.map(|()| out),
        messages: messages.unwrap_or_default(),
        report: invocation.report,
    }
}
