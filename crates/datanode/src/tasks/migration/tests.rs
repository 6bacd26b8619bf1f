//! Tests of both sides of a migration over real sockets. The test plays the NameNode.

use std::sync::Arc;
use std::time::Duration;

use annulet_cluster::message::{AttemptId, ToNameNode};
use annulet_cluster::slot::SlotState;
use annulet_net::clock;
use annulet_net::tcp::{self, TcpListener};
use annulet_resp::{OwnedArgs, write_request};
use annulet_ring::{Epoch, Generation, NodeRef, Slot, SlotSet};
use annulet_store::{Db, Digest, Effect, UnixMillis};

use super::frames::{FinFrame, ImportOfferFrame, SlotOffer, encode_ready};
use crate::config::Config;
use crate::peer::wire::LinkPurpose;
use crate::state::network::ControlLinkState;
use crate::tests::member::{FakePeer, Member, decide, until};
use crate::util::socket::Socket;

mod end_to_end;
mod source;
mod target;

const ATTEMPT: AttemptId = AttemptId { generation: Generation(1), number: 5 };
const NEXT: AttemptId = AttemptId { number: 6, ..ATTEMPT };

/// Returns the slots of these keys.
fn slots_of(keys: &[&str]) -> SlotSet {
    keys.iter().map(|key| Slot::of_key(key.as_bytes())).collect()
}

fn start(source: &Member, target: &NodeRef, attempt: AttemptId, slots: &SlotSet) {
    let node = Arc::clone(&source.node);
    let kind = Default::default();
    let target = target.clone();
    let slots = slots.clone();
    super::source::start(
        &node,
        annulet_cluster::message::MigrationOrder {
            attempt,
            kind,
            target,
            slots,
            room: Default::default(),
            evictable_bytes: 0,
        },
    );
}
