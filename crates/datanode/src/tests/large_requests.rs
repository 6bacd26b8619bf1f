//! Tests of very large commands: they get a complete reply, and other clients are served meanwhile.

use annulet_commands::{ChannelKind, PubSubMessage};
use annulet_net::process;

use super::*;

/// More keys than may run under one lock, and not a multiple of that.
const KEYS: usize = 3000;

/// Runs the calling test in a new process, where no other test changes the resident memory. Returns false in that process.
fn has_run_in_own_process() -> bool {
    const MARKER: &str = "ANNULET_TEST_HAS_OWN_PROCESS";
    if std::env::var_os(MARKER).is_some() {
        return false;
    }
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let output = std::process::Command::new(std::env::current_exe().expect("the test binary"))
        .args(["--exact", thread.name().expect("the name of the test")])
        .env(MARKER, "1")
        .output()
        .expect("the test binary starts");
    let report = String::from_utf8_lossy(&output.stdout);
    assert!(report.contains("ok. 1 passed"), "{report}{}", String::from_utf8_lossy(&output.stderr));
    true
}

fn names() -> Vec<String> {
    (0..KEYS).map(|number| format!("key:{number}")).collect()
}

fn command<'a>(name: &'a str, words: impl IntoIterator<Item = &'a String>) -> Vec<u8> {
    let words: Vec<&str> =
        std::iter::once(name).chain(words.into_iter().map(String::as_str)).collect();
    request(&words)
}

#[tokio::test]
async fn a_command_with_many_keys_runs_in_order_with_what_is_sent_around_it() {
    let member = Member::new();
    member.thaw();
    let mut client = Wire::to(&member.client).await;
    let names = names();
    let pipeline = [
        request(&["SET", "key:7", "old"]),
        command("MSET", names.iter().flat_map(|name| [name, name])),
        request(&["APPEND", "key:7", "!"]),
        command("MGET", names.iter().chain([&"nobody".to_owned()])),
        command("DEL", &names),
        command("EXISTS", &names),
    ];
    client.send(&pipeline.concat()).await;
    client.receives(b"+OK\r\n+OK\r\n:6\r\n").await;
    client.receives(format!("*{}\r\n", KEYS + 1).as_bytes()).await;
    for name in &names {
        let value = if name == "key:7" { "key:7!" } else { name };
        client.receives(format!("${}\r\n{value}\r\n", value.len()).as_bytes()).await;
    }
    client.receives(format!("$-1\r\n:{KEYS}\r\n:0\r\n").as_bytes()).await;
}

#[tokio::test]
async fn a_long_request_that_has_to_wait_for_its_turn_is_not_damaged() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let script = format!("return 7 -- {}", "x".repeat(500_000));
    let value = "v".repeat(600_000);
    // A new script is stored on all nodes before it runs.
    client.send(&request(&["EVAL", &script, "0"])).await;
    client.receives(b":7\r\n").await;
    // A command on very many bytes runs alone, and the first one waits for its slot.
    client.send(&[CLOSED, &request(&["MSET", "b", &value, "c", &value]), OPEN].concat()).await;
    member.waits(1).await;
    member.thaw();
    client.receives(format!(":1\r\n+OK\r\n$600000\r\n{value}\r\n").as_bytes()).await;
}

#[tokio::test]
async fn an_unread_reply_takes_little_memory_however_long_it_is() {
    if has_run_in_own_process() {
        return;
    }
    let member = Member::new();
    let mut greedy = Wire::to(&member.client).await;
    let mut other = Wire::to(&member.client).await;
    let value = "x".repeat(15_000);
    greedy.send(&request(&["SET", "b", &value])).await;
    greedy.receives(b"+OK\r\n").await;
    // 1.5 GB.
    greedy
        .send(&command(
            "MGET",
            std::iter::repeat_n(&"b".to_owned(), 99_999).chain([&"c".to_owned()]),
        ))
        .await;
    greedy.receives(b"*100000\r\n$15000\r\nxxx").await;
    let before = process::resident_bytes();
    for _ in 0..200 {
        other.send(&request(&["STRLEN", "b"])).await;
        other.receives(b":15000\r\n").await;
    }
    let grown = process::resident_bytes().saturating_sub(before);
    assert!(grown < 64 << 20, "{grown} bytes");
    member.waits(1).await;
    drop(greedy);
    member.waits(0).await;
}

#[tokio::test]
async fn a_message_takes_memory_once_however_many_clients_do_not_read_it() {
    if has_run_in_own_process() {
        return;
    }
    let member = Member::new();
    let mut subscribers = Vec::new();
    for _ in 0..100 {
        let mut client = Wire::to(&member.client).await;
        client.send(&request(&["SUBSCRIBE", "news"])).await;
        client.receives(b"*3\r\n$9\r\nsubscribe\r\n$4\r\nnews\r\n:1\r\n").await;
        subscribers.push(client);
    }
    let before = process::resident_bytes();
    for _ in 0..8 {
        let kind = ChannelKind::Named;
        let channel = b"news".to_vec();
        let text = vec![b'x'; 2_000_000];
        member.node.pubsub.broker.publish(PubSubMessage { kind, channel, text }.into());
    }
    for client in &mut subscribers {
        client.receives(b"*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$2000000\r\nxxx").await;
    }
    let grown = process::resident_bytes().saturating_sub(before);
    assert!(grown < 200 << 20, "{grown} bytes");
}

#[tokio::test]
async fn an_offloaded_sort_reads_the_keys_of_its_patterns() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let numbers = (0..20_000).map(|number| number.to_string());
    let words: Vec<_> = std::iter::once("{t}".to_owned()).chain(numbers).collect();
    client.send(&command("RPUSH", &words)).await;
    client.send(&request(&["SET", "{t}77", "-1"])).await;
    client.receives(b":20000\r\n+OK\r\n").await;
    for name in ["SORT", "SORT_RO"] {
        client.send(&request(&[name, "{t}", "BY", "{t}*", "LIMIT", "0", "1"])).await;
        client.receives(b"*1\r\n$2\r\n77\r\n").await;
    }
}

#[tokio::test]
async fn a_client_blocks_on_a_limited_number_of_keys() {
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let words: Vec<String> = (0..2 * 4097).map(|number| format!("{{t}}{number}")).collect();
    client.send(&command("BLPOP", words.iter().chain([&"0".to_owned()]))).await;
    client.receives(b"-ERR BLPOP takes at most 4096 keys").await;
}

#[tokio::test]
async fn the_slot_of_a_large_value_is_not_locked_while_the_value_is_read() {
    const MEMBERS: usize = 300_000;
    let member = Member::new();
    let mut client = Wire::to(&member.client).await;
    let names: Vec<String> = (0..MEMBERS).map(|number| format!("member:{number}")).collect();
    for names in names.chunks(KEYS) {
        client.send(&command("SADD", std::iter::once(&"b".to_owned()).chain(names))).await;
        client.receives(format!(":{}\r\n", names.len()).as_bytes()).await;
    }
    member.node.stats.reset(Default::default());
    client.send(&request(&["SINTER", "b"])).await;
    client.receives(format!("*{MEMBERS}\r\n").as_bytes()).await;
    let locked_micros = stats::get(&member.node.stats.lock_micros_max);
    assert!(locked_micros < 2000, "{locked_micros} microseconds of processor time");
}

#[tokio::test]
async fn the_worker_serves_on_while_many_subscriptions_are_ended() {
    let member = Member::new();
    const CHANNELS: usize = 20_000;
    let mut leaving = Wire::to(&member.client).await;
    let names: Vec<String> = (0..CHANNELS).map(|number| number.to_string()).collect();
    let words = ["SUBSCRIBE"].into_iter().chain(names.iter().map(String::as_str));
    leaving.send(&request(&words.collect::<Vec<_>>())).await;
    for (at, name) in names.iter().enumerate() {
        let words =
            format!("*3\r\n$9\r\nsubscribe\r\n${}\r\n{name}\r\n:{}\r\n", name.len(), at + 1);
        leaving.receives(words.as_bytes()).await;
    }
    let subscribed = || member.node.pubsub.broker.count(ChannelKind::Named);
    assert_eq!(subscribed(), CHANNELS);
    // Another task of the only worker, which runs whenever the worker lets others run.
    let node = Arc::clone(&member.node);
    let (sender, mut counts) = mpsc::unbounded_channel();
    let observe = async move |_| {
        while sender.send(node.pubsub.broker.count(ChannelKind::Named)).is_ok() {
            tokio::task::yield_now().await;
        }
    };
    member.node.workers.spawn(observe).await;
    counts.recv().await;
    leaving.send(&[request(&["RESET"]), request(&["PUBLISH", "9999", ""])].concat()).await;
    leaving.receives(b"+RESET\r\n:0\r\n").await;
    while counts.recv().await.inspect(|count| assert!(*count > 0, "all ended at once"))
        > Some(CHANNELS - 1000)
    {}
}
