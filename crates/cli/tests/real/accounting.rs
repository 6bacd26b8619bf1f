//! Command statistics, error statistics and the slow log: each request counts once, at the node of its client.

use std::time::Duration;

use crate::support::cluster::{info, key_of_each};
use crate::support::{Client, Cluster, Value, both_modes, resp, wait};

/// Sends commands that are separated by semicolons. Returns the last reply.
fn run(client: &mut Client, commands: &str) -> Value {
    let requests: Vec<Vec<_>> =
        commands.split(';').map(|it| it.split_whitespace().collect()).collect();
    requests.iter().map(|request| client.call(request)).collect::<Vec<_>>().pop().expect("a reply")
}

/// Returns `name calls/rejected/failed` of each command but those that the test uses to observe, then `code count` of each error.
fn statistics(port: u16) -> String {
    let text = Client::connect(port).call(&["INFO", "commandstats", "errorstats"]).text();
    let row = |line: &str| {
        let (name, fields) = line.split_once("stat_")?.1.split_once(':')?;
        let counts = fields.split(',').filter(|it| !it.starts_with("usec"));
        let counts: Vec<_> = counts.filter_map(|it| it.split('=').nth(1)).collect();
        (name != "info" && !name.starts_with("config"))
            .then(|| format!("{name} {}", counts.join("/")))
    };
    text.lines().filter_map(row).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_request_counts_once_wherever_and_however_it_runs() {
    let cluster = Cluster::start(2);
    let port = cluster.ports()[0];
    let other = cluster.ports()[1];
    let many: Vec<_> = (0..2000).map(|number| number.to_string()).collect();
    let cases = [
        (&*format!("MGET {}", many.join(" ")), "mget 1/0/0"),
        ("SET @ x; INCR @; GET; DEL @ a b c", "del 1/0/0, get 0/1/0, incr 1/0/1, set 1/0/0, ERR 2"),
        ("BLPOP @ 0.05", "blpop 1/0/0"),
        (
            "WATCH @; UNWATCH; KEYS *; SCAN x",
            "keys 1/0/0, scan 1/0/1, unwatch 1/0/0, watch 1/0/0, ERR 1",
        ),
        (
            "MULTI; MSET @ x a 1 b 2; LLEN @; PING; EXEC",
            "exec 1/0/0, llen 1/0/1, mset 1/0/0, multi 1/0/0, ping 1/0/0, WRONGTYPE 1",
        ),
        ("EVAL redis.call('LLEN',KEYS[1]) 1 @", "eval 1/0/1, llen 1/0/1, WRONGTYPE 1"),
        ("EVAL return(redis.pcall('GET')) 1 @", "eval 1/0/1, get 0/1/0, ERR 1"),
        ("EVAL redis.pcall('NONE') 1 @", "eval 1/0/0, ERR 1"),
        ("EVAL redis.call('NONE') 1 @", "eval 1/0/1, ERR 1"),
        ("EVAL redis.pcall('GET')error('x') 1 @", "eval 1/0/1, get 0/1/0, ERR 2"),
        ("EVAL return{{err='ERR'},redis.pcall('GET')} 1 @", "eval 1/0/0, get 0/1/0, ERR 2"),
        (
            "MULTI; EVAL redis.call('GET') 1 @; EXEC",
            "eval 1/0/1, exec 1/0/0, get 0/1/0, multi 1/0/0, ERR 1",
        ),
        ("MULTI; EVALSHA x 1 @; EXEC", "evalsha 1/0/1, exec 1/0/0, multi 1/0/0, NOSCRIPT 1"),
        ("EVAL redis.call('TTL',KEYS[1])string.rep('x',2e9) 1 @", "eval 1/0/1, ttl 1/0/0, ERR 1"),
        // This one begins on a worker, is rolled back, and runs again.
        (
            "EVAL redis.call('DEL',KEYS[1])for--[[]]i=1,(5e6)do--[[]]end 1 @",
            "del 1/0/0, eval 1/0/0",
        ),
    ];
    for key in key_of_each(&cluster).values() {
        for (commands, expected) in cases {
            for port in [port, other] {
                run(&mut Client::connect(port), "CONFIG RESETSTAT");
            }
            run(&mut Client::connect(port), &commands.replace('@', key));
            assert_eq!([statistics(port), statistics(other)], [expected, ""], "{commands:.80}");
            let errors = expected.rsplit(' ').next().and_then(|count| count.parse().ok());
            assert_eq!(info(port, "total_error_replies"), errors.unwrap_or(0));
        }
        let mut blocked = Client::connect(port);
        run(&mut blocked, "CONFIG RESETSTAT");
        blocked.send(&resp::request(&["BLPOP", key, "0"])).expect("it is sent");
        wait::until("it is blocked", Duration::from_secs(20), || {
            info(port, "total_blocking_keys") + info(other, "total_blocking_keys") == 1
        });
        assert_eq!([port, other].map(|port| info(port, "blocked_clients")), [1, 0]);
        Client::connect(other).call(&["RPUSH", key, "job"]);
        blocked.read().expect("the element");
        assert_eq!(statistics(port), "blpop 1/0/0");
    }
    let mut subscriber = Client::connect(port);
    run(&mut subscriber, "SUBSCRIBE news");
    wait::until("the subscriber counts", Duration::from_secs(20), || {
        [port, other].map(|port| info(port, "pubsub_clients")) == [1, 0]
    });
}

#[test]
fn a_client_finds_its_commands_in_the_slow_log_of_its_own_node() {
    let cluster = Cluster::start(2);
    run(&mut Client::connect(cluster.ports()[0]), "CONFIG SET slowlog-log-slower-than 0");
    for port in cluster.ports() {
        wait::until("the setting has arrived", Duration::from_secs(20), || {
            run(&mut Client::connect(port), "SLOWLOG LEN").integer() > 0
        });
    }
    let commands = "KEYS *; SCAN 0; BLPOP k 0.01; PUBLISH c m; LCS k k; MGET a b c; MULTI; GET k";
    let script = "EVAL redis.call('TTL',KEYS[1]) 1 k";
    for endpoint in cluster.ports().into_iter().flat_map(both_modes) {
        let mut client = Client::connect(endpoint);
        let address = client.socket().local_addr().expect("an address").to_string();
        let log = run(
            &mut client,
            &format!(
                "CLIENT SETNAME me; SLOWLOG RESET; {commands}; EXEC; {script}; SLOWLOG GET 99"
            ),
        );
        let mut logged = Vec::new();
        for mut entry in log.items().into_iter().rev().map(Value::items) {
            assert_eq!([entry[4].text(), entry[5].text()], [&address, "me"]);
            let mut words: Vec<_> = entry.remove(3).items().iter().map(Value::text).collect();
            // On a busy machine, any request may wait for long enough to be given a cause.
            let has_waited = words.pop_if(|word| word.starts_with("(waited for ")).is_some();
            if !(has_waited && words == ["EXEC"]) {
                logged.push(words.join(" "));
            }
        }
        assert_eq!(logged.join("; "), format!("SLOWLOG RESET; {commands}; TTL k; {script}"));
    }
}
