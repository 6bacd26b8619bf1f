//! Tests of a link to a node that is about to end its process.

use std::cell::RefCell;
use std::rc::Rc;

use annulet_net::clock;
use annulet_resp::write_request;
use annulet_ring::SlotSet;
use tokio::sync::mpsc;

use super::member::{FakePeer, Member, decide};
use super::*;
use crate::exec::wait_reason::WaitReason;
use crate::peer::{PeerLinks, PeerResponse, exchange, long_poll};

/// Short requests of this size go to the socket's buffer all at once.
static FILLER: [u8; 32 * 1024] = [0; _];
/// Together they are more than the kernel takes.
const FILLERS: usize = 512;

async fn let_link_run() {
    for _ in 0..10 {
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn a_parked_answer_is_fetched_although_goaway_arrives_while_the_socket_is_full() {
    let sender = Member::serving(1, Config::default());
    let unserved = Member::new(2, Config::default());
    decide(&[&sender, &unserved.0], &SlotSet::all(), (1, &unserved.0, None));
    let (step_done, mut steps) = mpsc::unbounded_channel();
    let node = Arc::clone(&sender.node);
    let owner = unserved.0.info.clone();
    let send = async move |worker: Rc<crate::state::workers::Worker>| {
        let link = worker.local::<PeerLinks>().to(&node, &worker, &owner);
        let deadline = clock::boot_millis() + 60_000;
        let parked = Rc::new(RefCell::new(None));
        let keep = Rc::clone(&parked);
        let on_parked = move |answer| *keep.borrow_mut() = Some(answer);
        let pop = long_poll(&link, deadline, false, on_parked, |id, out| {
            write_request(out, [b"BLOCK", id.to_string().as_bytes()]);
        });
        while parked.borrow().is_none() {
            tokio::task::yield_now().await;
        }
        let fill = || exchange(&link, deadline, true, |_, out| write_request(out, [&FILLER[..]]));
        (0..FILLERS).for_each(|_| drop(fill()));
        let_link_run().await;
        // Dropping the handle fetches the answer.
        drop(parked.take());
        let unsent = fill();
        let_link_run().await;
        step_done.send(None).expect("a test");
        step_done.send(Some(unsent.response().await)).expect("a test");
        step_done.send(Some(pop.response().await)).expect("a test");
    };
    sender.node.workers.spawn(send).await;

    let mut link = FakePeer::answer(&unserved.1, &unserved.0).await;
    let id = text(link.until("BLOCK").await.as_args().at(1));
    link.send(&["LARGE", &id, "0", "100"]).await;
    assert!(matches!(steps.recv().await, Some(None)));
    link.send(&["GOAWAY"]).await;
    let unsent = steps.recv().await.flatten();
    assert!(matches!(unsent, Some(PeerResponse::NotRun(WaitReason::Unreachable(_)))), "{unsent:?}");
    link.until("FETCH").await;
    link.send(&["ANSWER", &id, "last", "job"]).await;
    let pop = steps.recv().await.flatten();
    assert!(matches!(&pop, Some(PeerResponse::Answer(parts)) if parts == &[b"job"]), "{pop:?}");
    while link.next().await.is_some() {}
}
