//! Restores the input with a valid checksum. A value that is accepted must survive DUMP and RESTORE, and commands of its type.

#![cfg_attr(not(test), no_main)]

use annulet_commands::{Context, resolve};
use annulet_resp::{OwnedArgs, Reply, Version};
use annulet_store::{Db, Keyspace, UnixMillis};
use bytes::BytesMut;

const CHECKSUM: crc::Crc<u64> = crc::Crc::<u64>::new(&crc::CRC_64_REDIS);
const COMMANDS: &str = "APPEND k x, LRANGE k 0 -1, LPOP k 2, SMEMBERS k, SPOP k, ZRANGE k 0 -1 WITHSCORES, ZPOPMIN k, \
    HGETALL k, HTTL k FIELDS 1 f, HEXPIRETIME k FIELDS 1 f, HRANDFIELD k -3, HSET k f v, XINFO STREAM k FULL, XINFO GROUPS k, \
    XINFO CONSUMERS k g, XPENDING k g, XPENDING k g - + 9, XREVRANGE k + -, XADD k * a b, XREADGROUP GROUP g c STREAMS k 0, \
    XREADGROUP GROUP g c STREAMS k >, XAUTOCLAIM k g d 0 0, XTRIM k MAXLEN 1, XINFO GROUPS k, XGROUP DELCONSUMER k g c, DEL k";

thread_local! {
    static KEYSPACE: Keyspace<()> = Keyspace::new(7, |_| ());
}

fn run<'w>(words: impl IntoIterator<Item = &'w [u8]>) -> BytesMut {
    let request = OwnedArgs::from_iter(words);
    let db = Db::default();
    let mut out = BytesMut::new();
    let spec = resolve(request.as_args()).expect("a command");
    KEYSPACE.with(|keyspace| {
        let mut guard = keyspace.lock(db.slot_of(b"k"));
        let mut cx = Context::single(UnixMillis(1_700_000_000_000), db, guard.entries());
        let mut reply = Reply::new(&mut out, Version::Resp2);
        if let Err(error) = annulet_commands::run(&mut cx, spec, request.as_args(), &mut reply) {
            reply.error(&error);
        }
    });
    out
}

fn restore(payload: &[u8]) -> bool {
    run([&b"RESTORE"[..], b"k", b"0", payload, b"REPLACE"]).starts_with(b"+OK")
}

fn fuzz(input: &[u8]) {
    if !restore(&[input, &CHECKSUM.checksum(input).to_le_bytes()].concat()) {
        return;
    }
    let dumped = run([&b"DUMP"[..], b"k"]);
    for command in COMMANDS.split(", ") {
        run(command.split(' ').map(str::as_bytes));
    }
    let start = dumped.iter().position(|byte| *byte == b'\n').expect("a line") + 1;
    // The reply is null for a hash whose fields have all expired.
    if let Some(payload) = dumped.get(start..dumped.len() - 2) {
        assert!(restore(payload), "our own payload is refused");
    }
}

#[cfg(not(test))]
libfuzzer_sys::fuzz_target!(|input: &[u8]| fuzz(input));

#[test]
fn a_string_passes() {
    fuzz(b"\x00\x01v\x09\x00");
}
