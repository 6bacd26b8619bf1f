//! CLIENT PAUSE in a cluster.

use super::call;
use crate::support::resp::request;
use crate::support::{Client, Cluster, Value};

#[test]
fn the_reply_waits_for_writes_in_progress() {
    let cluster = Cluster::start(2);
    for port in cluster.ports() {
        let admin = &mut Client::connect(cluster.ports()[0]);
        let writer = &mut Client::connect(port);
        call(admin, "DEL n");
        let slow = request(&["EVAL", "for i = 1, 2e7 do end", "1", "n"]);
        writer.send(&[request(&["PING"]), slow, request(&["INCR", "n"])].concat()).unwrap();
        writer.read().unwrap();
        assert_eq!(call(admin, "CLIENT PAUSE 600000 WRITE"), Value::ok());
        let before = call(admin, "GET n");
        writer.read().unwrap();
        assert_eq!(call(admin, "GET n"), before);
        call(admin, "CLIENT UNPAUSE");
        assert_eq!(writer.read().unwrap().integer(), 1);
    }
}
