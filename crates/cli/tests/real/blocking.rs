//! A blocked client closes its sending side. The scenarios of the simulator cover the other early ends of a wait.

use std::io::Read;
use std::net::Shutdown;
use std::time::Duration;

use crate::support::cluster::{info, key_of_each};
use crate::support::{Client, Cluster, resp, wait};

/// Less than the time for which a request waits at the owner of its slot before it is repeated.
const AT_ONCE: Duration = Duration::from_secs(3);

/// Returns a client that has sent `BLPOP key 0` and then `behind`, and waits.
fn block(port: u16, key: &str, behind: &[u8]) -> Client {
    let mut client = Client::connect(port);
    client.send(&[&resp::request(&["BLPOP", key, "0"]), behind].concat()).expect("it is sent");
    wait::until("the client waits", AT_ONCE, || info(port, "blocked_clients") == 1);
    client
}

#[test]
fn a_blocked_client_that_closes_its_sending_side_behind_a_long_pipeline_runs_none_of_it() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    for key in key_of_each(&cluster).values() {
        let gone = block(port, key, &resp::request(&["LPOP", key]).repeat(60_000));
        gone.socket().shutdown(Shutdown::Write).expect("a connection");
        assert_eq!(gone.socket().read(&mut [0]).expect("the end"), 0);
    }
}

#[test]
fn nothing_runs_behind_a_blocking_command_that_starts_after_its_client_has_closed_its_sending_side()
{
    let cluster = Cluster::start(1);
    let port = cluster.ports()[0];
    let mut gone = Client::connect(port);
    let requests: [&[&str]; 3] = [
        &["EVAL", "for i = 1, 30000000 do end return 7", "1", "key"],
        &["BLPOP", "empty", "0"],
        &["INCR", "later"],
    ];
    gone.send(&requests.map(resp::request).concat()).expect("it is sent");
    gone.socket().shutdown(Shutdown::Write).expect("a connection");
    assert_eq!(gone.read().expect("the script's reply").integer(), 7);
    gone.read().expect_err("the end");
    assert_eq!(Client::connect(port).call(&["EXISTS", "later"]).integer(), 0);
}

#[test]
fn too_many_keys_are_refused_also_if_one_has_an_element() {
    let cluster = Cluster::start(1);
    let mut client = Client::connect(cluster.ports()[0]);
    client.call(&["RPUSH", "0", "element"]);
    let keys = (0..=4096).map(|key| key.to_string());
    let request = Vec::from_iter(["BLPOP".to_owned()].into_iter().chain(keys).chain(["0".into()]));
    assert_eq!(client.call(&request).text(), "ERR BLPOP takes at most 4096 keys");
}
