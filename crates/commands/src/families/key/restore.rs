//! RESTORE key ttl payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]
//!
//! Creates a key from the bytes that DUMP has returned, here or on a Redis or Valkey. `ttl` is in milliseconds, 0 for none; with
//! ABSTTL it is the deadline since 1970. An existing key is an error unless REPLACE is given. IDLETIME and FREQ tell the eviction
//! how much the key was used: an LFU policy takes FREQ, and every other policy takes IDLETIME.
//!
//! > RESTORE greeting 0 "\x00\x05hello\x09\x00\xb3\x80\x8e\xba1\xb2C\xbb"
//! OK
//! > GET greeting
//! "hello"
//! > RESTORE greeting 0 "\x00\x05hello\x09\x00\xb3\x80\x8e\xba1\xb2C\xbb"
//! (error) BUSYKEY Target key name already exists.
//! > RESTORE other 0 hello
//! (error) ERR DUMP payload version or checksum are wrong

use crate::api::prelude::*;
use crate::util::rdb::{self, DecodedValue};

pub(crate) const SPEC: Spec = Spec {
    name: "restore",
    summary: "Creates a key from the bytes of DUMP.",
    since: "2.6.0",
    group: Group::Generic,
    arity: Arity::AtLeast(4),
    keys: Keys::At(1),
    flags: Flags::WRITE
        .and(Flags::DENY_OOM)
        .and(Flags::KEYSPACE)
        .and(Flags::DANGEROUS)
        .and(Flags::OVERWRITE)
        .and(Flags::UPDATE)
        .and(Flags::IGNORES_VALUES),
    run: Run::Keys(run),
    extras: &Extras { deadline: DeadlineRule::AfterKeyUnlessZero, ..Extras::NONE },
};

fn run(cx: &mut Context<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let key = args.at(1);
    let RestoreOptions { replaces, is_absolute, idle_seconds, frequency } =
        RestoreOptions::parse(args)?;
    if !replaces && cx.exists(key) {
        return Err(Error::other("BUSYKEY Target key name already exists."));
    }
    let millis = parse_integer(args.at(2)).ok_or(Error::NotAnInteger)?;
    let millis =
        u64::try_from(millis).map_err(|_| Error::other("ERR Invalid TTL value, must be >= 0"))?;
    let expiry = match millis {
        0 => Expiry::Never,
        _ if is_absolute => Expiry::At(UnixMillis(millis)),
        _ => Expiry::At(UnixMillis(cx.now().0.saturating_add(millis).min(i64::MAX as u64))),
    };
    cx.budget(Cost::PayloadBytes(args.at(3).len()))?;
    match rdb::read(args.at(3), cx.maxmemory())? {
        DecodedValue::String(value) => cx.put_shared(key, value, expiry),
        DecodedValue::Collection(value) => cx.put_collection(key, value, expiry),
    }
    cx.restore_access(key, idle_seconds, frequency);
    reply.ok();
    Ok(())
}

#[derive(Default)]
struct RestoreOptions {
    replaces: bool,
    is_absolute: bool,
    idle_seconds: Option<u64>,
    frequency: Option<u8>,
}

impl RestoreOptions {
    /// Reads the options. IDLETIME and FREQ exclude each other.
    fn parse(args: Args<'_>) -> Result<Self, Error> {
        let mut options = Self::default();
        let mut at = 4;
        let number = |at: usize| parse_integer(args.at(at)).ok_or(Error::NotAnInteger);
        let invalid = |text: &str| Error::Other(format!("ERR Invalid {text}"));
        while let Some(word) = args.get(at) {
            let is_last = at + 1 == args.len();
            match &*word.to_ascii_lowercase() {
                b"replace" => options.replaces = true,
                b"absttl" => options.is_absolute = true,
                b"idletime" if !is_last && options.frequency.is_none() => {
                    at += 1;
                    let seconds = u64::try_from(number(at)?)
                        .map_err(|_| invalid("IDLETIME value, must be >= 0"))?;
                    options.idle_seconds = Some(seconds);
                }
                b"freq" if !is_last && options.idle_seconds.is_none() => {
                    at += 1;
                    let frequency = u8::try_from(number(at)?)
                        .map_err(|_| invalid("FREQ value, must be >= 0 and <= 255"))?;
                    options.frequency = Some(frequency);
                }
                _ => return Err(Error::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }
}
