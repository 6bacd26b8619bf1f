//! The order of messages while the threads of a node race. The scenarios of the simulator cover the rest.

use std::thread;
use std::time::Duration;

use crate::support::resp::request;
use crate::support::{Client, Cluster, Value, unsharded, wait};

const WAIT: Duration = Duration::from_secs(10);

/// Subscribes a client of each port to a channel., and waits until all nodes count them.
fn subscribe(ports: &[u16]) -> Vec<Client> {
    let mut clients: Vec<_> = ports.iter().map(|port| Client::connect(*port)).collect();
    for client in &mut clients {
        assert_eq!(client.call(&["SUBSCRIBE", "news"]).items()[2].integer(), 1);
    }
    for port in ports {
        let mut publisher = Client::connect(*port);
        // An overloaded node may take longer than SUBSCRIBE waits for it.
        wait::until("the node counts all", WAIT, || {
            publisher.call(&["PUBSUB", "NUMSUB", "news"]).items()[1].integer() == ports.len() as i64
        });
    }
    clients
}

/// Returns the text of the next message.
fn next(subscriber: &mut Client) -> String {
    subscriber.read().expect("a message").items()[2].text()
}

#[test]
fn messages_of_scripts_on_the_same_key_arrive_in_the_order_of_the_scripts() {
    const COUNT: &str = "redis.call('PUBLISH', 'news', redis.call('INCR', KEYS[1]))";
    const SCRIPTS: usize = 1000;
    let cluster = Cluster::start(3);
    let ports = cluster.ports();
    let mut subscribers = subscribe(&ports);
    thread::scope(|scope| {
        for port in ports.iter().chain(&ports) {
            scope.spawn(|| {
                let mut client = Client::connect(unsharded(*port));
                let scripts = request(&["EVAL", COUNT, "1", "counter"]).repeat(SCRIPTS);
                client.send(&scripts).expect("a connection to send on");
                (0..SCRIPTS).for_each(|_| assert_eq!(client.read().expect("a reply"), Value::Null));
            });
        }
    });
    for subscriber in &mut subscribers {
        (1..=6 * SCRIPTS).for_each(|number| assert_eq!(next(subscriber), number.to_string()));
    }
}
