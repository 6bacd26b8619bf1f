//! Runs commands of every type on a slot while it is copied: the target must end with the same keys.

use annulet_ring::Slot;
use annulet_store::{ExportProgress, UnixMillis};

use crate::harness::Harness;
use proptest::prelude::*;

const KEYS: usize = 3;

fn slot() -> Slot {
    Slot::of_key(b"{k}")
}

/// One step of a test: a command with some keys and numbers, or a chunk of the copy.
#[derive(Clone, Debug)]
enum Step {
    Command { form: usize, keys: [usize; 2], number: usize, count: usize },
    Chunk { bytes_max: usize },
    Wait { ms: u64 },
}

fn step() -> impl Strategy<Value = Step> {
    let number = prop_oneof![Just(0), 0..2_000_usize];
    let count = prop_oneof![Just(1), 1..6_usize, Just(3_000), 500..3_000_usize];
    let command = (0..FORMS.len(), [0..KEYS, 0..KEYS], number, count);
    prop_oneof![
        12 => command
            .prop_map(|(form, keys, number, count)| Step::Command { form, keys, number, count }),
        6 => prop_oneof![0..3_000_usize, 3_000..30_000_usize]
            .prop_map(|bytes_max| Step::Chunk { bytes_max }),
        1 => (1..400_u64).prop_map(|ms| Step::Wait { ms }),
    ]
}

/// Commands: K and L stand for keys, N and C for numbers, `M*` for members, `S*` for scores with members, `F*` for fields
/// with values, I for an id, `I*` for ids, T for a long text.
const FORMS: &[&str] = &[
    "RPUSH K M*",
    "LPUSH K M*",
    "LPOP K C",
    "RPOP K C",
    "LTRIM K N -1",
    "LTRIM K 0 N",
    "LREM K 0 M",
    "LSET K N T",
    "LINSERT K BEFORE M T",
    "LMOVE K L LEFT RIGHT",
    "LMOVE K L RIGHT LEFT",
    "SADD K M*",
    "SREM K M*",
    "SPOP K C",
    "SMOVE K L M",
    "SUNIONSTORE K K L",
    "SDIFFSTORE K K L",
    "ZADD K S*",
    "ZREM K M*",
    "ZINCRBY K N M",
    "ZPOPMIN K C",
    "ZREMRANGEBYRANK K N -1",
    "ZREMRANGEBYRANK K 0 N",
    "ZUNIONSTORE K 2 K L",
    "ZRANGESTORE K L N -1",
    "HSET K F*",
    "HDEL K M*",
    "HINCRBY K number N",
    "HPEXPIRE K 300 FIELDS C M*",
    "HGETDEL K FIELDS C M*",
    "XADD K * field T",
    "XADD K MAXLEN N * field M other T",
    "XTRIM K MAXLEN N",
    "XDEL K I*",
    "XGROUP CREATE K group 0 MKSTREAM",
    "XREADGROUP GROUP group one COUNT C STREAMS K >",
    "XREADGROUP GROUP group two COUNT C STREAMS K >",
    "XAUTOCLAIM K group two 0 0 COUNT C",
    "XACK K group I*",
    "XGROUP DELCONSUMER K group two",
    "SET K T",
    "SET K M PX 500",
    "APPEND K M",
    "APPEND K T",
    "SETRANGE K N M",
    "SETBIT K N 1",
    "DEL K",
    "GETDEL K",
    "RENAME K L",
    "COPY K L REPLACE",
    "PEXPIRE K N",
    "PERSIST K",
    "SORT K ALPHA STORE L",
];

/// Returns the words of a command.
fn words(form: usize, keys: [usize; 2], number: usize, count: usize) -> Vec<String> {
    let member = |number: usize| format!("{number:0width$}", width = 8 + number % 50);
    let numbers = number..number + count;
    FORMS[form]
        .split(' ')
        .flat_map(|word| match word {
            "K" => vec![format!("{{k}}{}", keys[0])],
            "L" => vec![format!("{{k}}{}", keys[1])],
            "N" => vec![number.to_string()],
            "C" => vec![count.to_string()],
            "M" => vec![member(number)],
            "T" => vec!["text".repeat(number * 20)],
            "I*" => {
                numbers.clone().map(|number| format!("{}-0", 1_700_000_000_123 + number)).collect()
            }
            "M*" => numbers.clone().map(member).collect(),
            "S*" => {
                numbers.clone().flat_map(|it| [(it * 7 % 900).to_string(), member(it)]).collect()
            }
            "F*" => numbers.clone().flat_map(|it| [member(it), "v".repeat(it % 60)]).collect(),
            word => vec![word.to_owned()],
        })
        .collect()
}

/// Sends the next chunk.
fn copy(source: &Harness, target: &Harness, bytes_max: usize) -> ExportProgress {
    let mut frame = Vec::new();
    let mut entries = source.keyspace.lock(slot());
    let progress = entries
        .entries()
        .export_chunk(bytes_max, &mut frame, &mut Default::default())
        .expect("the log has room");
    let applied = target.keyspace.lock(slot()).entries().apply(&frame, UnixMillis(0));
    applied.expect("what was sent is right");
    progress
}

/// Returns all keys with their values and deadlines.
fn contents(server: &mut Harness) -> Vec<String> {
    let mut contents = Vec::new();
    for key in (0..KEYS).map(|key| format!("{{k}}{key}")) {
        let mut ask = |line: &str| server.text(line);
        let elements = |reply: String| {
            reply.split("\r\n").skip(2).step_by(2).map(str::to_owned).collect::<Vec<String>>()
        };
        let of = ask(&format!("TYPE {key}"));
        contents.push(format!("{key} {of} {}", ask(&format!("PEXPIRETIME {key}"))));
        contents.push(match of.trim() {
            "+none" => String::new(),
            "+string" => format!("{:?}", server.run(&format!("GET {key}"))),
            "+list" => ask(&format!("LRANGE {key} 0 -1")),
            "+zset" => ask(&format!("ZRANGE {key} 0 -1 WITHSCORES")),
            "+stream" => ask(&format!("XINFO STREAM {key} FULL COUNT 0")),
            "+set" => {
                let mut members = elements(ask(&format!("SMEMBERS {key}")));
                members.sort_unstable();
                members.join(" ")
            }
            _ => {
                let mut fields = elements(ask(&format!("HKEYS {key}")));
                fields.sort_unstable();
                let count = fields.len();
                let fields = fields.join(" ");
                let values = ask(&format!("HMGET {key} {fields}"));
                let deadlines = ask(&format!("HPEXPIRETIME {key} FIELDS {count} {fields}"));
                [fields, values, deadlines].join("\n")
            }
        });
    }
    contents
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn a_learner_ends_with_the_same_keys(
        before in prop::collection::vec(step(), 0..30),
        steps in prop::collection::vec(step(), 0..120),
    ) {
        let mut source = Harness::new();
        let mut target = Harness::new();
        let mut is_copying = false;
        for (number, step) in before.iter().chain(&steps).enumerate() {
            if number == before.len() {
                source.keyspace.lock(slot()).entries().start_export();
                is_copying = true;
            }
            match *step {
                Step::Command { form, keys, number, count } => {
                    source.run_words(words(form, keys, number, count));
                }
                Step::Chunk { bytes_max } if is_copying => _ = copy(&source, &target, bytes_max),
                Step::Chunk { .. } => {}
                Step::Wait { ms } => source.now += ms,
            }
        }
        if !is_copying {
            source.keyspace.lock(slot()).entries().start_export();
        }
        while copy(&source, &target, 10_000) == ExportProgress::More {}
        prop_assert_eq!(source.keyspace.lock(slot()).entries().unsent_bytes(), 0);
        target.now = source.now;
        for (there, here) in contents(&mut target).into_iter().zip(contents(&mut source)) {
            let start = &here[..here.len().min(200)];
            prop_assert!(there == here, "{} and {} bytes: {start}", there.len(), here.len());
        }
        for server in [&mut source, &mut target] {
            server.keyspace.lock(slot()).entries().stop_export();
            (0..KEYS).for_each(|key| drop(server.run(&format!("DEL {{k}}{key}"))));
            let bytes = server.keyspace.lock(slot()).entries().used_bytes();
            prop_assert!(bytes < 1_000, "{bytes} bytes are left in the account");
        }
    }
}
