//! What the node that runs a command tells the node that records it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::Ordering::Relaxed;

use annulet_commands::{Denial, DenialReason, Spec, TABLE, number};
use annulet_resp::{Args, Error, Version};
use annulet_store::ColdBox;
use bytes::{Buf, BufMut, BytesMut};

use super::monitored_calls::MonitoredCall;
use super::slow_log::{SlowCall, SlowLog};
use crate::util::encode;

/// Longest error code that is counted by its name, in bytes.
const CODE_BYTES_MAX: usize = 32;
/// Most entries for the slow log that one script or transaction reports.
const SLOW_CALLS_MAX: usize = 1024;
/// Most entries for the ACL log that one script or transaction reports.
const DENIALS_MAX: usize = 128;
/// Memory of the [`ReadKeys`] of one request, above which they count as too many, in bytes.
const READ_KEYS_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Approximate memory of one of them besides its name, in bytes.
const READ_KEY_BYTES: usize = 64;
/// Number of distinct commands and error codes in a report above which new codes count as `ERR`.
const COUNTS_MAX: usize = 1024;
/// Of the calls that are always timed and take less than this many nanoseconds, one in `THINNED_WEIGHT` becomes a sample of its key.
const THINNED_NANOS_MAX: u64 = 20_000;
const THINNED_WEIGHT: u64 = 8;

/// The time that calls have taken. Short commands are timed by samples.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Timing {
    /// The estimated time of all `weight` calls.
    pub(crate) nanos: u64,
    /// The number of calls that the measurement stands for; 0: not timed.
    pub(crate) weight: u64,
}

/// The number of keys that a read has found, and the number that it has not found. Both saturate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Lookups {
    pub(crate) hits: u16,
    pub(crate) misses: u16,
}

impl Lookups {
    /// The lookups of most reads. The reply to a coalesced read needs no report if these are its lookups.
    pub(crate) const ONE_HIT: Self = Self { hits: 1, misses: 0 };

    #[inline]
    pub(crate) fn new(hits: u32, misses: u32) -> Self {
        let [hits, misses] = [hits, misses].map(|it| u16::try_from(it).unwrap_or(u16::MAX));
        Self { hits, misses }
    }
}

/// Everything about a command that has run, besides its reply.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct CallReport {
    pub(crate) timing: Timing,
    /// Whether the command was refused before it began.
    pub(crate) is_rejected: bool,
    /// The command's hits and misses. The owner counts them once, and the client's node once for each duplicate of a coalesced read.
    pub(crate) lookups: Lookups,
    /// For how many microseconds a command such as BLPOP has waited for an element.
    pub(crate) blocked_micros: u32,
    /// The commands that a script or a transaction has called.
    pub(crate) nested: ColdBox<NestedCalls>,
}

/// The result of a command that has run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Completion {
    pub(crate) reply: BytesMut,
    pub(crate) report: CallReport,
}

/// The commands within one script or transaction.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct NestedCalls {
    pub(crate) counts: Vec<CallCount>,
    /// The latest entries for the slow log, oldest first.
    pub(crate) slow: VecDeque<SlowCall>,
    /// The first entries for the ACL log.
    pub(crate) denials: Vec<Denial>,
    /// The commands for MONITOR, while there is a monitor.
    pub(crate) monitored: Vec<MonitoredCall>,
    /// The keys that the scripts of a tracker have read.
    pub(crate) read_keys: ColdBox<ReadKeys>,
}

/// Keys that have to be tracked for a client.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadKeys {
    keys: BTreeSet<Box<[u8]>>,
    /// The memory of the keys, including the one that did not fit.
    bytes: usize,
}

impl ReadKeys {
    pub(crate) fn add(&mut self, key: &[u8]) {
        if self.bytes <= READ_KEYS_BYTES_MAX && !self.keys.contains(key) {
            self.bytes += READ_KEY_BYTES + key.len();
            self.keys.extend((self.bytes <= READ_KEYS_BYTES_MAX).then(|| key.into()));
        }
    }

    /// Returns the approximate memory of the keys.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.min(READ_KEYS_BYTES_MAX)
    }

    /// Returns the keys; `None` if they are too many.
    pub(crate) fn get(&self) -> Option<Vec<&[u8]>> {
        (self.bytes <= READ_KEYS_BYTES_MAX).then(|| self.keys.iter().map(|key| &**key).collect())
    }
}

/// Calls of one command with one outcome.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CallCount {
    /// The command's [`number`]; `None` for errors of a script itself.
    pub(crate) number: Option<usize>,
    /// The first word of the error reply; empty after a success.
    pub(crate) error_code: String,
    pub(crate) is_rejected: bool,
    pub(crate) count: u64,
    pub(crate) timing: Timing,
}

impl Completion {
    /// Returns an error reply, which is the same in both protocol versions.
    pub(crate) fn error(error: &Error, report: CallReport) -> Self {
        Self { reply: encode::reply(Version::Resp2, |reply| reply.error(error)), report }
    }

    /// Returns the error that the reply consists of.
    pub(crate) fn to_error(&self) -> Error {
        let line =
            self.reply.strip_prefix(b"-").unwrap_or(b"ERR unexpected reply from another node");
        Error::Other(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }

    /// Returns a reply of another node with its encoded report.
    pub(crate) fn decode(reply: &[u8], report: &[u8]) -> Self {
        Self { reply: reply.into(), report: CallReport::decode(report).unwrap_or_default() }
    }
}

impl Timing {
    /// Returns the time of one call in nanoseconds.
    pub(crate) fn mean_nanos(self) -> u64 {
        self.nanos / self.weight.max(1)
    }

    /// Drops most of the fast calls that were timed one by one, by a `random` number, and lets each other one stand for them.
    pub(crate) fn thinned(self, random: u64) -> Option<Self> {
        if self.weight != 1 || self.nanos >= THINNED_NANOS_MAX {
            return Some(self);
        }
        let is_kept = random.wrapping_mul(0x9E37_79B9_7F4A_7C15) < u64::MAX / THINNED_WEIGHT;
        is_kept.then_some(Self { nanos: self.nanos * THINNED_WEIGHT, weight: THINNED_WEIGHT })
    }
}

impl CallCount {
    /// Describes one call by its encoded reply. `timing` is `None` if the call was rejected.
    pub(crate) fn new(spec: &Spec, timing: Option<Timing>, reply: &[u8]) -> Self {
        let code = reply.strip_prefix(b"-").map(error_code);
        Self {
            number: Some(number(spec)),
            error_code: code.unwrap_or_default(),
            is_rejected: timing.is_none(),
            count: 1,
            timing: timing.unwrap_or_default(),
        }
    }
}

/// As in Redis, the first word is a code only if more text follows.
fn error_code(line: &[u8]) -> String {
    let word = line.split(u8::is_ascii_whitespace).next().unwrap_or_default();
    let is_code = word.len() < line.trim_ascii_end().len()
        && (1..=CODE_BYTES_MAX).contains(&word.len())
        && word.iter().all(|it| it.is_ascii_alphanumeric() || b"_-".contains(it));
    String::from_utf8_lossy(if is_code { word } else { b"ERR" }).into_owned()
}

impl NestedCalls {
    /// Adds a call. `timing` is `None` if the call was rejected.
    pub(crate) fn add(
        &mut self,
        slow_log: &SlowLog,
        spec: &Spec,
        args: Args<'_>,
        timing: Option<Timing>,
        reply: &[u8],
    ) {
        let call = CallCount::new(spec, timing, reply);
        if slow_log.wants(spec, call.timing) {
            self.slow.push_back(SlowCall::new(args, call.timing));
            if self.slow.len() > slow_log.len_max.load(Relaxed).min(SLOW_CALLS_MAX) {
                self.slow.pop_front();
            }
        }
        self.count(call);
    }

    /// Adds an error that belongs to no command within the script or the transaction.
    pub(crate) fn add_error(&mut self, line: &[u8]) {
        let error_code = error_code(line.strip_prefix(b"-").unwrap_or(line));
        self.count(CallCount {
            number: None,
            error_code,
            is_rejected: false,
            count: 1,
            timing: Timing::default(),
        });
    }

    /// Adds a command of a script that its user may not run.
    pub(crate) fn add_denial(&mut self, denial: Denial) {
        if self.denials.len() < DENIALS_MAX {
            self.denials.push(denial);
        }
    }

    fn count(&mut self, mut call: CallCount) {
        if self.counts.len() >= COUNTS_MAX && !call.error_code.is_empty() {
            call.error_code = "ERR".to_owned();
        }
        let is_same = |it: &&mut CallCount| {
            it.number == call.number
                && it.is_rejected == call.is_rejected
                && it.error_code == call.error_code
        };
        let Some(known) = self.counts.iter_mut().find(is_same) else {
            return self.counts.push(call);
        };
        known.count += 1;
        known.timing.nanos += call.timing.nanos;
        known.timing.weight += call.timing.weight;
    }
}

impl CallReport {
    /// Returns the report of a command that was refused before it began.
    pub(crate) fn rejected() -> Self {
        Self { is_rejected: true, ..Self::default() }
    }

    /// Returns whether there is nothing to record but one call.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.timing.weight == 0 && !self.is_rejected && self.nested.is_none()
    }

    /// Adds the report of another part of the same request.
    pub(crate) fn merge(&mut self, mut part: Self) {
        let weights = [self.timing.weight, part.timing.weight];
        let weight = weights.into_iter().filter(|weight| *weight > 0).min().unwrap_or(0);
        let nanos = self.timing.mean_nanos().saturating_add(part.timing.mean_nanos());
        self.timing = Timing { nanos: nanos.saturating_mul(weight), weight };
        self.is_rejected |= part.is_rejected;
        if let Some(mut part) = part.nested.take() {
            let nested = self.nested.get_or_insert_default();
            nested.counts.extend(part.counts);
            nested.slow.extend(part.slow);
            nested.denials.extend(part.denials);
            nested.monitored.extend(part.monitored);
            if let Some(part) = part.read_keys.take() {
                let all = nested.read_keys.get_or_insert_default();
                all.keys.extend(part.keys);
                all.bytes += part.bytes;
            }
        }
    }

    /// Appends the report to the reply in `out`, for another node.
    ///
    /// ```text
    /// report    = nanos weight rejected hits:2 misses:2 blocked-micros:4 nested... length:4
    /// nested    = count | slow | denial | monitored | read-keys
    /// count     = name:word error-code:word nanos weight rejected calls      the name - stands for a script's own errors
    /// slow      = "":word micros arguments argument:word...
    /// denial    = "!":word reason:1 object:word
    /// monitored = "+":word in-script length text
    /// read-keys = "?":word bytes keys (length key)...
    /// ```
    ///
    /// Numbers are little endian, and have 8 bytes unless a size is given. A word follows its length in one byte.
    pub(crate) fn append_to(&self, out: &mut BytesMut) {
        let start = out.len();
        let put_numbers =
            |out: &mut BytesMut, numbers: &[u64]| numbers.iter().for_each(|it| out.put_u64_le(*it));
        // Names, codes and shortened arguments have fewer than 256 bytes.
        let put_word = |out: &mut BytesMut, word: &[u8]| {
            out.put_u8(word.len() as u8);
            out.put_slice(word);
        };
        put_numbers(out, &[self.timing.nanos, self.timing.weight, self.is_rejected.into()]);
        out.put_u16_le(self.lookups.hits);
        out.put_u16_le(self.lookups.misses);
        out.put_u32_le(self.blocked_micros);
        for it in self.nested.iter().flat_map(|nested| &nested.counts) {
            put_word(out, it.number.map_or("-", |number| TABLE[number].name).as_bytes());
            put_word(out, it.error_code.as_bytes());
            put_numbers(out, &[it.timing.nanos, it.timing.weight, it.is_rejected.into(), it.count]);
        }
        for it in self.nested.iter().flat_map(|nested| &nested.slow) {
            put_word(out, b"");
            put_numbers(out, &[it.micros, it.args.len() as u64]);
            it.args.iter().for_each(|arg| put_word(out, arg));
        }
        for it in self.nested.iter().flat_map(|nested| &nested.denials) {
            put_word(out, b"!");
            out.put_u8(it.reason as u8);
            put_word(out, &it.object);
        }
        for it in self.nested.iter().flat_map(|nested| &nested.monitored) {
            put_word(out, b"+");
            put_numbers(out, &[it.is_in_script.into(), it.text.len() as u64]);
            out.put_slice(&it.text);
        }
        if let Some(read) = self.nested.as_ref().and_then(|nested| nested.read_keys.as_ref()) {
            put_word(out, b"?");
            put_numbers(out, &[read.bytes as u64, read.keys.len() as u64]);
            for key in &read.keys {
                put_numbers(out, &[key.len() as u64]);
                out.put_slice(key);
            }
        }
        out.put_u32_le((out.len() - start) as u32);
    }

    /// Splits the result of [`append_to`](Self::append_to) into reply and encoded report; `None` if it is malformed.
    pub(crate) fn split(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (bytes, length) = bytes.split_last_chunk()?;
        Some(bytes.split_at(bytes.len().checked_sub(u32::from_le_bytes(*length) as usize)?))
    }

    /// Decodes a report; `None` if it is absent or malformed.
    #[inline]
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<Self> {
        fn word<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
            let length = bytes.try_get_u8().ok()?;
            bytes.split_off(..usize::from(length))
        }
        let integer = |bytes: &mut &[u8]| bytes.try_get_u64_le().ok();
        let timing =
            |bytes: &mut &[u8]| Some(Timing { nanos: integer(bytes)?, weight: integer(bytes)? });
        let bytes = &mut bytes;
        let mut report =
            Self { timing: timing(bytes)?, is_rejected: integer(bytes)? > 0, ..Self::default() };
        report.lookups.hits = bytes.try_get_u16_le().ok()?;
        report.lookups.misses = bytes.try_get_u16_le().ok()?;
        report.blocked_micros = bytes.try_get_u32_le().ok()?;
        while let Some(name) = word(bytes) {
            let nested = report.nested.get_or_insert_default();
            match name {
                b"" => {
                    let micros = integer(bytes)?;
                    let args = (0..integer(bytes)?).map(|_| word(bytes).map(<[u8]>::to_vec));
                    nested.slow.push_back(SlowCall { micros, args: args.collect::<Option<_>>()? });
                }
                b"+" => {
                    let is_in_script = integer(bytes)? > 0;
                    let length = integer(bytes)? as usize;
                    nested.monitored.push(MonitoredCall {
                        is_in_script,
                        text: bytes.split_off(..length)?.to_vec(),
                    });
                }
                b"?" => {
                    let read = nested.read_keys.get_or_insert_default();
                    read.bytes = integer(bytes)? as usize;
                    for _ in 0..integer(bytes)? {
                        let length = integer(bytes)? as usize;
                        read.keys.insert(bytes.split_off(..length)?.into());
                    }
                }
                b"!" => {
                    let reason = *DenialReason::ALL.get(usize::from(bytes.try_get_u8().ok()?))?;
                    nested.denials.push(Denial { reason, object: word(bytes)?.to_vec() });
                }
                _ => nested.counts.push(CallCount {
                    number: annulet_commands::find(name).map(number),
                    error_code: String::from_utf8_lossy(word(bytes)?).into_owned(),
                    timing: timing(bytes)?,
                    is_rejected: integer(bytes)? > 0,
                    count: integer(bytes)?,
                }),
            }
        }
        Some(report)
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;
    use crate::tests::recorded_frames::assert_recorded;

    #[test]
    fn a_report_survives_encoding_and_no_prefix_of_it_panics() {
        let args = OwnedArgs::from_iter(["GET", &"k".repeat(1000)]);
        let spec = annulet_commands::find(b"get").unwrap();
        let timing = Timing { nanos: 1 << 40, weight: 2 };
        let mut calls = NestedCalls::default();
        for (timing, reply) in [(Some(timing), "+OK"), (Some(timing), "+OK"), (None, "-OOM full")] {
            calls.add(&SlowLog::default(), spec, args.as_args(), timing, reply.as_bytes());
        }
        calls.add_denial(Denial { reason: DenialReason::Key, object: b"k".to_vec() });
        calls.monitored.extend(MonitoredCall::new(spec, args.as_args(), true));
        calls.read_keys.get_or_insert_default().add(b"k");
        assert_eq!((calls.counts.len(), calls.slow.len()), (2, 2));
        let report = CallReport {
            timing,
            is_rejected: true,
            lookups: Lookups::new(3, 4),
            blocked_micros: 5,
            nested: Some(Box::new(calls)).into(),
        };
        let mut out = BytesMut::from("+OK\r\n");
        report.append_to(&mut out);
        assert_recorded("reply with a report", &out);
        let (reply, encoded) = CallReport::split(&out).unwrap();
        assert_eq!((reply, CallReport::decode(encoded)), (&b"+OK\r\n"[..], Some(report)));
        (0..encoded.len()).for_each(|length| drop(CallReport::decode(&encoded[..length])));
    }
}
