//! Tests of long frames on a peer link, as another node sends and receives them.

use super::*;

const FRAGMENT_BYTES: usize = 64 * 1024;

/// Cuts a long frame into the fragments in which it is sent.
fn cut(id: u64, frame: &[u8]) -> Vec<Vec<u8>> {
    let mut left = frame.len();
    let fragments = frame.chunks(FRAGMENT_BYTES).map(|part| {
        left -= part.len();
        let mut bytes = bytes::BytesMut::new();
        let id = id.to_string();
        let left = left.to_string();
        annulet_resp::write_request(&mut bytes, [b"PART", id.as_bytes(), left.as_bytes(), part]);
        bytes.to_vec()
    });
    fragments.collect()
}

#[tokio::test]
async fn a_large_value_travels_in_fragments_and_short_requests_pass_it() {
    let member = Member::new();
    let mut link = Wire::link(&member).await;
    let value = "v".repeat(3 * FRAGMENT_BYTES);
    let fragments = cut(1, &forward(1, &[&request(&["SET", "b", &value])]));
    let (first, rest) = fragments.split_first().expect("some");
    link.send(first).await;
    link.send(&forward(2, &[OPEN])).await;
    link.receives(&answer(2, &[5], b"$-1\r\n")).await;
    link.send(&rest.concat()).await;
    link.receives(&answer(1, &[5], b"+OK\r\n")).await;

    link.send(&forward(3, &[OPEN])).await;
    let reply = format!("${}\r\n{value}\r\n", value.len());
    // The first calls of a command are timed, so a report of 36 bytes follows in the last fragment.
    let reply = [reply.as_bytes(), &[0; 36]].concat();
    let mut frame = answer(3, &[reply.len() as i32 | 1 << 30], &reply);
    // The tick follows the id. It stays 0 while no request uses several slots.
    frame.splice(13..13, [0; 8]);
    let fragments = cut(3, &frame).concat();
    link.receives(&fragments[..fragments.len() - 38]).await;
}

#[tokio::test]
async fn a_long_request_that_is_taken_back_does_not_run() {
    let member = Member::new();
    let mut link = Wire::link(&member).await;
    let value = "v".repeat(2 * FRAGMENT_BYTES);
    link.send(&cut(1, &forward(1, &[&request(&["SET", "b", &value])]))[0]).await;
    link.send(&request(&["DROP", "1"])).await;
    link.send(&forward(2, &[OPEN])).await;
    link.receives(&answer(2, &[5], b"$-1\r\n")).await;
}
