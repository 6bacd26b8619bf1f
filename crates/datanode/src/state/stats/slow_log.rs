//! The latest slow commands for SLOWLOG, and the slowest recent ones for the dashboard.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use annulet_commands::{Flags, SlowLogEntry, Spec, command_name, find};
use annulet_resp::{Args, OwnedArgs};
use parking_lot::Mutex;

use super::{Cause, Timing};
use crate::util::parse::number;

/// Number of words of a request that are kept, and bytes of each.
const WORDS_MAX: usize = 32;
const WORD_BYTES_MAX: usize = 128;
/// The log keeps this many of the slowest commands of each minute.
const SLOWEST_MAX: usize = 8;
/// How long the slowest commands are kept, in seconds.
const SLOWEST_KEPT_S: u64 = 5 * 60;

/// Settings of Redis and Valkey that take a password. Tools send them even if annulet refuses them.
const PASSWORD_SETTINGS: [&str; 5] =
    ["requirepass", "masterauth", "primaryauth", "tls-key-file-pass", "tls-client-key-file-pass"];

/// The slow log of a node.
#[derive(Debug)]
pub(crate) struct SlowLog {
    /// Minimal duration of a logged command in microseconds; `u64::MAX`: none is logged.
    pub(crate) micros_min: AtomicU64,
    /// The largest number of entries.
    pub(crate) len_max: AtomicUsize,
    /// When the latest request was logged that was slow only because it waited, in milliseconds since boot.
    wait_logged_ms: AtomicU64,
    entries: Mutex<SlowLogEntries>,
}

#[derive(Debug, Default)]
struct SlowLogEntries {
    /// The number of entries added so far, which is the id of the next one.
    issued: u64,
    /// Entries, latest first, each with its cause if that is known.
    latest: VecDeque<(SlowLogEntry, Option<LoggedCause>)>,
    /// The slowest recent entries, slowest first. After a stall, less slow commands displace them from `latest` within a second.
    slowest: Vec<(SlowLogEntry, Option<LoggedCause>)>,
}

impl SlowLogEntries {
    fn forget_old_slowest(&mut self, now_seconds: u64) {
        self.slowest.retain(|(it, _)| it.at_seconds.abs_diff(now_seconds) < SLOWEST_KEPT_S);
    }
}

impl Default for SlowLog {
    fn default() -> Self {
        Self {
            micros_min: AtomicU64::new(10_000),
            len_max: AtomicUsize::new(128),
            wait_logged_ms: AtomicU64::new(0),
            entries: Mutex::default(),
        }
    }
}

/// Why a logged command was slow.
#[derive(Debug, Clone)]
pub(crate) struct LoggedCause {
    pub(crate) cause: Cause,
    /// Whether the command has waited for most of its time. SLOWLOG then shows the cause as an extra last argument.
    pub(crate) has_waited: bool,
}

/// A slow command, before its client is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct SlowCall {
    pub(super) micros: u64,
    pub(super) args: Vec<Vec<u8>>,
}

impl SlowCall {
    pub(crate) fn new(args: Args<'_>, timing: Timing) -> Self {
        let args = shortened(args, args.len(), |index| args.at(index).len());
        Self { micros: timing.mean_nanos() / 1000, args }
    }

    /// Describes a request of which only the beginning of its RESP encoding was kept.
    pub(crate) fn of_excerpt(mut excerpt: &[u8], timing: Timing) -> Self {
        fn header(rest: &mut &[u8]) -> Option<usize> {
            let line = rest.split_off(..=rest.iter().position(|it| *it == b'\n')?)?;
            number(line.get(1..)?.trim_ascii_end())
        }
        let count = header(&mut excerpt).unwrap_or(0);
        let mut words = Vec::new();
        while let Some(length) = header(&mut excerpt) {
            words.push((&excerpt[..length.min(excerpt.len())], length));
            excerpt = excerpt.get(length.saturating_add(2)..).unwrap_or_default();
        }
        let args = OwnedArgs::from_iter(words.iter().map(|(word, _)| word));
        let args = shortened(args.as_args(), count, |index| words[index].1);
        Self { micros: timing.mean_nanos() / 1000, args }
    }
}

impl SlowLog {
    /// Returns whether a call with this time is logged.
    pub(crate) fn wants(&self, spec: &Spec, timing: Timing) -> bool {
        timing.weight > 0
            && self.is_slow(timing.mean_nanos() / 1000)
            && !spec.flags.contains(Flags::SKIP_SLOW_LOG)
    }

    /// Returns whether a time reaches `slowlog-log-slower-than`.
    pub(crate) fn is_slow(&self, micros: u64) -> bool {
        micros >= self.micros_min.load(Relaxed)
    }

    /// Returns whether a request that was slow only because it waited may be logged now. One is logged per millisecond. Otherwise the
    /// end of one stall would fill the log, and logging would slow down a node that is overloaded already.
    pub(crate) fn admits_wait(&self, now_ms: u64) -> bool {
        self.wait_logged_ms.swap(now_ms, Relaxed) != now_ms
    }

    /// Adds a command that has just ended. `client` is the address and the name of its connection.
    pub(crate) fn add(
        &self,
        call: SlowCall,
        now_seconds: u64,
        client: (String, Vec<u8>),
        cause: Option<LoggedCause>,
    ) {
        let SlowCall { micros, args } = call;
        let (client, mut client_name) = client;
        client_name.truncate(WORD_BYTES_MAX);
        let mut entries = self.entries.lock();
        let id = entries.issued;
        entries.issued += 1;
        let entry = SlowLogEntry { id, at_seconds: now_seconds, micros, args, client, client_name };
        let len_max = self.len_max.load(Relaxed);
        entries.forget_old_slowest(now_seconds);
        let rank = entries.slowest.partition_point(|(it, _)| it.micros >= micros);
        // Each minute has its own places, so that a later stall is still there when a slower one has become too old.
        let is_of_minute = |(it, _): &(SlowLogEntry, _)| it.at_seconds / 60 == now_seconds / 60;
        if entries.slowest[..rank].iter().filter(|it| is_of_minute(it)).count()
            < SLOWEST_MAX.min(len_max)
        {
            entries.slowest.insert(rank, (entry.clone(), cause.clone()));
            let mut kept = 0;
            entries.slowest.retain(|it| {
                kept += usize::from(is_of_minute(it));
                kept <= SLOWEST_MAX || !is_of_minute(it)
            });
        }
        entries.latest.push_front((entry, cause));
        entries.latest.truncate(len_max);
    }

    /// Returns the latest entries as SLOWLOG shows them, latest first.
    pub(crate) fn latest(&self, count_max: usize) -> Vec<SlowLogEntry> {
        let with_cause = |(mut entry, cause): (SlowLogEntry, Option<LoggedCause>)| {
            let cause = cause.filter(|it| it.has_waited);
            entry.args.extend(cause.map(|it| format!("(waited for {})", it.cause).into_bytes()));
            entry
        };
        self.entries.lock().latest.iter().take(count_max).cloned().map(with_cause).collect()
    }

    /// Returns the slowest recent entries, slowest first, each with its cause if that is known.
    pub(crate) fn slowest(&self, now_seconds: u64) -> Vec<(SlowLogEntry, Option<LoggedCause>)> {
        let mut entries = self.entries.lock();
        entries.forget_old_slowest(now_seconds);
        entries.slowest.iter().take(SLOWEST_MAX).cloned().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.lock().latest.len()
    }

    pub(crate) fn clear(&self) {
        let mut entries = self.entries.lock();
        entries.latest.clear();
        entries.slowest.clear();
    }
}

/// Copies the beginning of a request, and notes what is left out, as Redis does. The request has `count` words, and `length` returns the
/// length of each. `args` may hold only the beginning of the request.
fn shortened(args: Args<'_>, count: usize, length: impl Fn(usize) -> usize) -> Vec<Vec<u8>> {
    if args.is_empty() {
        return Vec::new();
    }
    let kept = args.len().min(if count > WORDS_MAX { WORDS_MAX - 1 } else { count });
    let word = |word: &[u8], length: usize| {
        let word = &word[..word.len().min(WORD_BYTES_MAX)];
        match length - word.len() {
            0 => word.to_vec(),
            more => [word, format!("... ({more} more bytes)").as_bytes()].concat(),
        }
    };
    let may_be_password = password_predicate(args);
    let shown = |index| match index {
        0 => word(command_name(args), command_name(args).len()),
        _ if may_be_password(index) => b"(redacted)".to_vec(),
        _ => word(args.at(index), length(index)),
    };
    let mut words: Vec<Vec<u8>> = (0..kept).map(shown).collect();
    if kept < count {
        words.push(format!("... ({} more arguments)", count - kept).into_bytes());
    }
    words
}

/// Returns a function that tells whether the argument at an index, which is not 0, may be a password.
///
/// The rows are looked up without checking the request, so that the passwords in an invalid request are found too.
pub(crate) fn password_predicate(args: Args<'_>) -> impl Fn(usize) -> bool {
    let flags_of = |name: &[u8]| find(name).map_or(Flags::NONE, |spec| spec.flags);
    let mut flags = flags_of(args.name());
    if flags.contains(Flags::CONTAINER)
        && let Some(subcommand) = args.get(1)
    {
        flags = flags.and(flags_of(&[args.name(), b"|", subcommand].concat()));
    }
    let takes_password =
        |word: &[u8]| PASSWORD_SETTINGS.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    move |index| {
        flags.contains(Flags::SECRET_ARGUMENTS)
            || flags.contains(Flags::SECRET_OPTIONS) && index > 1
            || flags.contains(Flags::SECRET_SETTINGS) && takes_password(args.at(index - 1))
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;

    fn enter(log: &SlowLog, words: &[&str]) {
        let args = OwnedArgs::from_iter(words);
        log.add(
            SlowCall::new(args.as_args(), Timing::default()),
            5,
            ("10.0.0.1:5".to_owned(), Vec::new()),
            None,
        );
    }

    #[test]
    fn the_latest_commands_are_kept_and_numbers_go_on() {
        let log = SlowLog::default();
        log.len_max.store(2, Relaxed);
        ["a", "b", "c"].iter().for_each(|key| enter(&log, &["GET", key]));
        let ids: Vec<u64> = log.latest(10).iter().map(|entry| entry.id).collect();
        assert_eq!((ids, log.len()), (vec![2, 1], 2));
        log.clear();
        enter(&log, &["GET", "d"]);
        assert_eq!(log.latest(1)[0].id, 3);
    }

    #[test]
    fn the_slowest_commands_outlast_the_latest_until_they_are_old() {
        let log = SlowLog::default();
        let add = |micros, now_seconds| {
            log.add(SlowCall { micros, args: Vec::new() }, now_seconds, Default::default(), None);
        };
        let slowest = |now_seconds| log.slowest(now_seconds).first().map(|(it, _)| it.micros);
        add(300_000, 0);
        (0..1000).for_each(|_| add(10_000, 3));
        assert_eq!(log.slowest(3).len(), SLOWEST_MAX);
        assert_eq!([3, SLOWEST_KEPT_S].map(slowest), [Some(300_000), Some(10_000)]);
        add(5000, 290);
        assert_eq!(slowest(SLOWEST_KEPT_S + 3), Some(5000));
        log.clear();
        assert_eq!(slowest(SLOWEST_KEPT_S), None);
    }

    #[test]
    fn passwords_in_config_set_are_redacted() {
        let log = SlowLog::default();
        enter(&log, &["CONFIG", "SET", "MasterAuth", "a", "timeout", "5", "requirepass", "b"]);
        let shown = log.latest(1)[0].args[2..].join(&b' ');
        assert_eq!(shown, b"MasterAuth (redacted) timeout 5 requirepass (redacted)");
    }

    #[test]
    fn passwords_are_redacted_in_valid_and_in_invalid_requests() {
        for (request, expected) in [
            ("auth a b c", "auth (redacted) (redacted) (redacted)"),
            ("HELLO 3 AUTH", "HELLO 3 (redacted)"),
            ("ACL SetUser a >b", "ACL SetUser (redacted) (redacted)"),
            ("ACL DRYRUN a", "ACL DRYRUN (redacted)"),
            ("ACL GETUSER a", "ACL GETUSER a"),
            ("CONFIG NOSUCH requirepass a", "CONFIG NOSUCH requirepass (redacted)"),
            ("NOSUCH requirepass a", "NOSUCH requirepass a"),
        ] {
            let args = OwnedArgs::from_iter(request.split(' '));
            let call = SlowCall::new(args.as_args(), Timing::default());
            assert_eq!(call.args.join(&b' '), expected.as_bytes());
        }
    }

    #[test]
    fn an_excerpt_says_what_it_lacks_wherever_it_ends() {
        let request = b"*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n$2\r\nNX\r\n";
        let shown = |end| SlowCall::of_excerpt(&request[..end], Timing::default()).args.join(&b' ');
        assert_eq!(shown(request.len()), b"SET k value NX");
        assert_eq!(shown(26), b"SET k va... (3 more bytes) ... (1 more arguments)");
        (0..request.len()).for_each(|end| drop(shown(end)));
    }

    #[test]
    fn long_requests_are_cut_and_say_so() {
        let log = SlowLog::default();
        let word = "x".repeat(130);
        let mut words = vec!["DEL"; 40];
        words[1] = &word;
        enter(&log, &words);
        let args = &log.latest(1)[0].args;
        assert_eq!(args.len(), 32);
        assert_eq!(args[1], format!("{}... (2 more bytes)", "x".repeat(128)).into_bytes());
        assert_eq!(args[31], b"... (9 more arguments)");
    }
}
