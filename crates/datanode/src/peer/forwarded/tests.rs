//! Tests of frames that arrive together.

use annulet_resp::write_request;
use annulet_ring::SlotSet;

use super::*;
use crate::config::Config;
use crate::tests::member::{Member, decide};

/// Returns a frame with one script.
fn frame_with_script(id: u64, script: &str) -> BytesMut {
    let mut requests = BytesMut::new();
    let mut frame = BytesMut::new();
    write_request(&mut requests, ["EVAL", script, "1", "key"].map(str::as_bytes));
    ForwardRequest {
        window_bytes: u32::MAX,
        priority: (crate::state::clients::reply_room::ReplyPriority::Urgent, 0),
        id,
        db: Db::default(),
        version: Version::Resp2,
        budget_ms: 1000,
        topology: 1,
        count: 1,
        requests: &requests,
        ids: &[],
        tracker_id: 0,
        step: &[],
        duplicates: &[],
    }
    .encode(&mut frame);
    frame
}

#[tokio::test]
async fn a_script_that_turns_out_to_be_slow_ends_the_turn_of_its_link() {
    let (member, _peer) = Member::new(1, Config::default());
    decide(&[&member], &SlotSet::all(), (1, &member, None));
    let node = &member.node;
    let deferred = Rc::new(DeferredReplies::new(node.topology.me(), node));
    let [first, second] = [1, 2].map(|id| frame_with_script(id, "while true do end"));
    // The tasks that would run the scripts on background threads are never polled.
    let tasks = tokio::task::LocalSet::new();
    let _entered = tasks.enter();
    let input = [&first[..], &second].concat();
    assert_eq!(run_frames(node, &input, clock::boot_millis(), &deferred, || false), first.len());
}
