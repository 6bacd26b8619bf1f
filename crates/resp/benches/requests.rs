//! Measures how long the parser takes for pipelines of 64 requests, as clients send them.
//!
//! `cargo bench -p annulet-resp --bench requests`

mod stopwatch;

use std::hint::black_box;

use annulet_resp::{Limits, Progress, RequestParser, write_request};
use bytes::BytesMut;

const REQUESTS: usize = 64;
/// Bytes per read: one Ethernet frame, and a length that cuts each request at another place.
const READ_BYTES: [usize; 2] = [1448, 37];

fn key(index: usize) -> String {
    format!("key:{index:012}")
}

fn gets() -> BytesMut {
    let mut out = BytesMut::new();
    for index in 0..REQUESTS {
        write_request(&mut out, [b"GET".as_slice(), key(index).as_bytes()]);
    }
    out
}

fn sets(value_bytes: usize) -> BytesMut {
    let mut out = BytesMut::new();
    let value = vec![b'v'; value_bytes];
    for index in 0..REQUESTS {
        write_request(&mut out, [b"SET".as_slice(), key(index).as_bytes(), &value]);
    }
    out
}

fn inline_gets() -> BytesMut {
    let lines: String = (0..REQUESTS).map(|index| format!("GET {}\r\n", key(index))).collect();
    BytesMut::from(lines.as_bytes())
}

/// Parses `input` in reads of `read_bytes` and reads every argument. Returns the number of requests.
fn parse(parser: &mut RequestParser, input: &[u8], read_bytes: usize) -> usize {
    let mut start = 0;
    let mut end = 0;
    let mut requests = 0;
    while end < input.len() {
        end = input.len().min(end + read_bytes);
        let mut arrived = &input[start..end];
        while let Progress::Request { length, .. } = parser.parse(arrived).expect("a sound request")
        {
            for argument in parser.args(arrived) {
                black_box(argument);
            }
            arrived = &arrived[length..];
            requests += 1;
        }
        start = end - arrived.len();
    }
    requests
}

fn main() {
    let bench = |name: &str, reads: &str, input: &[u8], read_bytes: usize| {
        let mut parser = RequestParser::new(Limits::default());
        stopwatch::measure(&format!("{name}, {reads}"), REQUESTS, || {
            assert_eq!(parse(&mut parser, black_box(input), read_bytes), REQUESTS);
        });
    };
    for (name, input) in [("GET", gets()), ("SET 64 B", sets(64))] {
        bench(name, "one read", &input, input.len());
        for read_bytes in READ_BYTES {
            let reads = format!("reads of {read_bytes} B");
            bench(name, &reads, &input, read_bytes);
        }
    }
    for (name, input) in [("SET 1 KiB", sets(1024)), ("inline GET", inline_gets())] {
        bench(name, "one read", &input, input.len());
    }
}
