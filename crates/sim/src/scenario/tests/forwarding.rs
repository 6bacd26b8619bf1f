//! Requests that a node forwards, over links that break with or without notice.

use super::*;

/// Starts two nodes. Returns them, a client of the first one, and a key of the second one with the value 1.
fn start() -> ([Node; 2], Connection, String) {
    let [near, far] = cluster::start();
    let key = far.key();
    let mut client = near.connect();
    client.call(["SET", &key, "1"]).ok();
    ([near, far], client, key)
}

#[test]
fn a_link_that_died_in_silence_is_replaced_before_a_command_has_waited_for_long() {
    let ([near, far], mut client, key) = start();
    // The client is told that a write may have run.
    let trap = Trap::set(near, far, "FWD");
    client.send(["INCR", &key]);
    trap.wait().swallow();
    let reply = client.read();
    reply.fails("INDETERMINATE");
    reply.fails_with("silent");
    client.call(["GET", &key]).is("1");

    // A read is repeated on another link, and only takes longer.
    let trap = Trap::set(near, far, "FWD");
    client.send(["GET", &key]);
    trap.wait().swallow();
    client.read().is("1");
    client.call(["INCR", &key]).is(2);
}

#[test]
fn a_flush_that_may_still_run_is_not_sent_again() {
    let ([near, far], mut client, key) = start();
    let trap = Trap::set(near, far, "Gather");
    client.send("FLUSHALL");
    trap.wait().cut();
    client.read().fails("INDETERMINATE");
    client.call(["GET", &key]).is("1");
    client.call("FLUSHALL").ok();
    client.call(["GET", &key]).is(NIL);
}

#[test]
fn a_read_does_not_see_the_write_behind_it_when_both_are_in_doubt() {
    let ([near, far], mut client, key) = start();
    let trap = Trap::set(near, far, "FWD");
    client.send_all([format!("GET {key}"), format!("SET {key} 2")]);
    trap.wait().deliver().cut();
    client.read().fails("TRYAGAIN");
    client.read().fails("INDETERMINATE");
    far.call(["GET", &key]).is("2");
}
