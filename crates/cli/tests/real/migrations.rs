//! Unusual keys and values move with their slots.

use crate::support::cluster::{Cluster, address, text};
use crate::support::{Client, Value};

#[test]
fn large_empty_and_binary_values_move_too() {
    const LARGE_BYTES: usize = 20 << 20;
    let mut cluster = Cluster::start(1);
    let first = cluster.ports()[0];
    let mut client = Client::connect(first);
    let large: Vec<Vec<u8>> = (0..4_u8).map(|n| vec![n; LARGE_BYTES + usize::from(n)]).collect();
    let every_byte: Vec<u8> = (0..=255).collect();
    let mut pairs: Vec<(Vec<u8>, &[u8])> = Vec::new();
    for number in 0..40_usize {
        let key = |kind: &str| format!("{kind}:{number}").into_bytes();
        pairs.push((key("empty"), b""));
        pairs.push(([key("binary"), every_byte.clone()].concat(), &every_byte));
        if number < large.len() {
            pairs.push((key("large"), &large[number]));
        }
    }
    pairs.push((Vec::new(), b"the empty key"));
    pairs.push((vec![b'k'; 1 << 20], b"a key of a megabyte"));
    for (key, value) in &pairs {
        assert_eq!(client.call(&[b"SET".as_slice(), key, value]), Value::ok());
    }
    // Large values do not keep slots from moving: a node joins, and then the first one leaves.
    let newcomer = cluster.add_node();
    cluster.settle();
    cluster.assert_fair();
    let check = |port: u16| {
        let mut client = Client::connect(port);
        for (key, value) in &pairs {
            let got = client.call(&[b"GET".as_slice(), key]);
            let name = &key[..key.len().min(20)];
            assert!(got == Value::bulk(value), "{} by {port}", name.escape_ascii());
        }
        assert_eq!(client.call(&["DBSIZE"]), Value::Integer(pairs.len() as i64));
    };
    check(first);
    check(newcomer);
    let output = cluster.annulet(&["drain", &address(first)]);
    assert!(output.status.success(), "{}", text(&output));
    drop(cluster.take_node(first));
    cluster.settle();
    check(newcomer);
}
