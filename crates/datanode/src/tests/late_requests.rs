//! Tests of forwarded requests that arrive long after they were sent (R23, R24).

use annulet_net::clock;
use annulet_resp::OwnedArgs;
use annulet_ring::SlotSet;
use annulet_store::Db;
use bytes::BytesMut;

use super::*;
use crate::peer::requests::{Gather, PeerRequest, codec};
use crate::peer::scripts::FlushScripts;
use crate::peer::server::serve_link;
use crate::peer::wire::CallFrame;
use crate::util::socket::Socket;

const INCR: &str = "*2\r\n$4\r\nINCR\r\n$1\r\nb\r\n";
const BLPOP: &str = "*3\r\n$5\r\nBLPOP\r\n$4\r\njobs\r\n$1\r\n0\r\n";
/// The codes in the table of an answer.
const NOT_OWNER: i32 = -1;
const TRY_AGAIN: i32 = -4;

fn incr(topology: &str) -> Vec<u8> {
    forward_routed_by(topology.parse().expect("a number"), 20_000, 1, &[INCR.as_bytes()])
}

fn blpop(topology: &str) -> Vec<u8> {
    request(&["BLOCK", "1", "0", "2", "1", "1", "0", "20000", topology, "65536", BLPOP])
}

fn call<R: PeerRequest>(request: &R) -> Vec<u8> {
    let mut out = BytesMut::new();
    CallFrame { id: 1, name: R::NAME, body: &codec::encode(request) }.encode(&mut out);
    out.to_vec()
}

fn flushall(topology: u64) -> Vec<u8> {
    let command = OwnedArgs::from_iter(["FLUSHALL"]);
    call(&Gather {
        db: Db::default(),
        topology,
        slots: SlotSet::all(),
        hash_slots: None,
        key_list_bytes_max: 0,
        command,
    })
}

/// Returns a client that has pushed one job.
async fn producer(member: &Member) -> Wire {
    let mut client = Wire::to(&member.client).await;
    client.send(&request(&["RPUSH", "jobs", "first"])).await;
    client.receives(b":1\r\n").await;
    client
}

async fn assert_nothing_ran(client: &mut Wire) {
    client.send(&[OPEN, &request(&["LLEN", "jobs"])].concat()).await;
    client.receives(b"$-1\r\n:1\r\n").await;
}

#[tokio::test]
async fn a_request_for_an_earlier_ownership_does_not_run_although_the_incarnation_is_the_same() {
    let member = Member::new();
    let addresses = member.node.settings.resolved.announce.clone();
    member.configure(addresses.clone(), another(), (2, Epoch(2)));
    member.configure(addresses, member.node.topology.me(), (3, Epoch(3)));
    let mut client = producer(&member).await;
    let mut link = Wire::link(&member).await;

    link.send(&incr("1")).await;
    link.receives(&answer(1, &[NOT_OWNER], b"")).await;
    // A blocking command needs a lease. A timestamp that is far ahead grants it from now on, and is corrected.
    link.send(&blpop("1")).await;
    link.receives(&answer(1, &[TRY_AGAIN], b"")).await;
    link.send(&[request(&["TIME", "99999999"]), blpop("1")].concat()).await;
    link.receives(b"*2\r\n$4\r\nTIME\r\n").await;
    let _length_and_link_time = (link.line().await, link.line().await);
    link.receives(&request(&["ANSWER", "1", "last", "-"])).await;
    link.send(&flushall(1)).await;
    // The response has no slots, the count 0 and no items.
    link.receives(&request(&["ANSWER", "1", "last", "\0\0\0"])).await;
    assert_nothing_ran(&mut client).await;

    link.send(&incr("3")).await;
    link.receives(&answer(1, &[4], b":1\r\n")).await;
}

#[tokio::test]
async fn a_sender_with_an_old_topology_is_served_while_the_ownership_lasts() {
    let member = Member::new();
    member.configure(
        member.node.settings.resolved.announce.clone(),
        member.node.topology.me(),
        (2, Epoch(2)),
    );
    let mut link = Wire::link(&member).await;
    link.send(&incr("1")).await;
    link.receives(&answer(1, &[4], b":1\r\n")).await;
}

/// Opens a link that the member has accepted `age_ms` ago.
async fn old_link(member: &Member, age_ms: u64) -> Wire {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let link = Wire::to(&listener.local_addr().expect("an address").to_string()).await;
    let (stream, _) = listener.accept().await.expect("a call");
    let socket = Socket::new(annulet_net::Stream::plaintext(stream)).detach().expect("a socket");
    let node = Arc::clone(&member.node);
    let accepted_ms = clock::boot_millis() - age_ms;
    let serve = async move |_| {
        let is_closing = node.lifecycle.is_closing_links.subscribe();
        serve_link(&node, socket.attach().expect("a socket"), another(), accepted_ms, is_closing)
            .await;
    };
    member.node.workers.spawn(serve).await;
    link
}

#[tokio::test]
async fn a_request_that_has_expired_on_its_way_does_not_run_until_it_is_sent_again() {
    let member = Member::with(Config { peer_timeout_ms: 20_000, ..Config::default() });
    let mut client = producer(&member).await;
    let mut link = old_link(&member, 11_000).await;

    link.send(&request(&["TIME", "0"])).await;
    link.receives(b"*2\r\n$4\r\nTIME\r\n$5\r\n").await;
    let link_time = link.line().await;
    for late in [incr("1"), blpop("1"), flushall(1), call(&FlushScripts)] {
        link.send(&late).await;
        link.receives(&answer(1, &[TRY_AGAIN], b"")).await;
    }
    assert_nothing_ran(&mut client).await;

    link.send(&[request(&["TIME", link_time.trim()]), incr("1")].concat()).await;
    // Another correction may come first.
    while !link.line().await.ends_with(":1\r\n") {}
}
