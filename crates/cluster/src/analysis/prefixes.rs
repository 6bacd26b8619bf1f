//! Groups sampled keys by their prefixes, such as `user:*:profile`.
//!
//! A key is read as a sequence of tokens, each of which is a word or one punctuation mark. A token stays in the prefix if many keys
//! have it in that place. Otherwise it becomes `*`. So ids and the names of people disappear without a rule for their format.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::MissReason;

/// A token is shown only if this many different keys have it, because a key may contain personal data.
const KEYS_MIN: usize = 10;
/// A token is shown only if its keys make up at least this share of their database, by count, memory, reads, misses or CPU time.
const SHARE_MIN: f64 = 0.01;
/// A longer word with a digit is never shown in full, because it may be a secret.
const SHORT_TOKEN_BYTES_MAX: usize = 7;
/// A node reports at most this many prefixes.
const PREFIXES_MAX: usize = 64;
/// Words of job queues that are shown although few keys have them. They are no personal data, and one such key may be large.
const QUEUE_WORDS: &str = "active bull cache celery completed database default delayed events failed laravel \
                           notify queue queues reserved retry schedule wait";

/// One observation of a key, which stands for `weight` similar ones.
#[derive(Debug, Clone)]
pub struct KeySample {
    /// The number of the key's database.
    pub db: u8,
    /// A hash of `key`.
    pub hash: u64,
    /// The key, or its beginning and then a byte that is not ASCII.
    pub key: Box<[u8]>,
    /// The number of keys, reads or misses, or the microseconds per second, for which the sample stands.
    pub weight: f64,
    /// What was observed.
    pub observation: Observation,
}

/// What a [`KeySample`] says about its key.
#[derive(Debug, Clone, Copy)]
pub enum Observation {
    /// The key exists.
    Stored {
        /// The reply of MEMORY USAGE.
        bytes: u64,
        /// Whether the key has a deadline.
        has_ttl: bool,
    },
    /// A command has read the key.
    Read {
        /// The share of the command's lookups that were hits.
        hit_ratio: f32,
    },
    /// A read has missed the key.
    Miss(MissReason),
    /// The owner has spent time on a command for the key.
    Command {
        /// The duration of that command.
        micros: f32,
    },
}

/// Estimates for a group of keys. Those of several groups or nodes can be added.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct PrefixCounts {
    pub(super) keys: f64,
    pub(super) keys_without_ttl: f64,
    pub(super) bytes: f64,
    pub(super) reads: f64,
    pub(super) hits: f64,
    /// Per second.
    pub(super) commands: f64,
    /// Per second.
    pub(super) cpu_micros: f64,
    /// By [`MissReason`].
    pub(super) misses: [f64; 4],
    /// The number of samples on which `reads` and `hits` rest.
    pub(super) read_samples: f64,
    /// The number of different sampled keys on which `misses` rest.
    pub(super) missed_keys: f64,
}

impl PrefixCounts {
    fn of(samples: &[Suffix<'_>]) -> Self {
        let mut sum = Self::default();
        let mut missed_keys = BTreeSet::new();
        for &(&KeySample { weight, observation, hash, .. }, _) in samples {
            match observation {
                Observation::Stored { bytes, has_ttl } => {
                    sum.keys += weight;
                    sum.keys_without_ttl += if has_ttl { 0.0 } else { weight };
                    sum.bytes += weight * bytes as f64;
                }
                Observation::Read { hit_ratio } => {
                    sum.reads += weight;
                    sum.hits += weight * f64::from(hit_ratio);
                    sum.read_samples += 1.0;
                }
                Observation::Command { micros } => {
                    sum.cpu_micros += weight;
                    sum.commands += weight / f64::from(micros);
                }
                Observation::Miss(reason) => {
                    sum.misses[reason as usize] += weight;
                    sum.missed_keys += f64::from(missed_keys.insert(hash));
                }
            }
        }
        sum
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.keys_without_ttl += other.keys_without_ttl;
        self.bytes += other.bytes;
        self.reads += other.reads;
        self.hits += other.hits;
        self.commands += other.commands;
        self.cpu_micros += other.cpu_micros;
        self.misses.iter_mut().zip(other.misses).for_each(|(sum, misses)| *sum += misses);
        self.read_samples += other.read_samples;
        self.missed_keys += other.missed_keys;
    }

    /// Returns the largest share that this group has of the keys, memory, reads, misses or CPU time of `whole`.
    fn importance(&self, whole: &Self) -> f64 {
        let measures =
            |it: &Self| [it.keys, it.bytes, it.reads, it.misses.iter().sum(), it.cpu_micros];
        let pairs = measures(self).into_iter().zip(measures(whole));
        pairs
            .filter(|(_, whole)| *whole > 0.0)
            .map(|(part, whole)| part / whole)
            .fold(0.0, f64::max)
    }
}

/// The database and the text of a prefix. `None` stands for all keys that have no row of their own.
pub type PrefixName = Option<(u8, String)>;

/// A sample, and the part of its key that has not been grouped yet.
type Suffix<'s> = (&'s KeySample, &'s [u8]);

/// Groups samples by prefix. Returns a limited number of rows, however many prefixes there are.
pub fn group_by_prefix(samples: &[KeySample]) -> Vec<(PrefixName, PrefixCounts)> {
    let mut databases = BTreeMap::<u8, Vec<Suffix<'_>>>::new();
    samples.iter().for_each(|it| databases.entry(it.db).or_default().push((it, &it.key)));
    let mut rows = BTreeMap::<PrefixName, PrefixCounts>::new();
    for (db, samples) in databases {
        let whole = PrefixCounts::of(&samples);
        let mut groups = vec![(String::new(), samples)];
        while let Some((prefix, samples)) = groups.pop() {
            let (ended, longer): (Vec<_>, Vec<_>) =
                samples.into_iter().partition(|(_, rest)| rest.is_empty());
            groups.extend(split(&prefix, longer, &whole));
            if !ended.is_empty() {
                let name = (prefix != "*").then_some((db, prefix));
                rows.entry(name).or_default().add(&PrefixCounts::of(&ended));
            }
        }
    }
    keep_most_important(rows, PREFIXES_MAX)
}

/// Keeps `count` rows, and adds all others to the row without a name. Returns the most memory first, and that row last.
pub(super) fn keep_most_important(
    mut rows: BTreeMap<PrefixName, PrefixCounts>,
    count: usize,
) -> Vec<(PrefixName, PrefixCounts)> {
    let mut whole = PrefixCounts::default();
    rows.values().for_each(|counts| whole.add(counts));
    let mut others = rows.remove(&None);
    let mut rows = Vec::from_iter(rows);
    rows.sort_by(|(_, a), (_, b)| b.importance(&whole).total_cmp(&a.importance(&whole)));
    for (_, counts) in rows.split_off(count.min(rows.len())) {
        others.get_or_insert_default().add(&counts);
    }
    rows.sort_by(|(_, a), (_, b)| b.bytes.total_cmp(&a.bytes));
    rows.extend(others.map(|counts| (None, counts)));
    rows
}

/// Divides the samples of `prefix` by their next token. Returns each group with its longer prefix.
fn split<'s>(
    prefix: &str,
    samples: Vec<Suffix<'s>>,
    whole: &PrefixCounts,
) -> Vec<(String, Vec<Suffix<'s>>)> {
    let count = samples.len();
    let mut by_token = BTreeMap::<&[u8], Vec<Suffix<'s>>>::new();
    for (sample, rest) in samples {
        let (token, rest) = rest.split_at(token_length(rest));
        by_token.entry(token).or_default().push((sample, rest));
    }
    // The prefix up to its last `*`, if only punctuation follows. A further `*` is merged with that one, as in a UUID.
    let merged = prefix.trim_end_matches(|it: char| it != '*' && !it.is_alphanumeric());
    let merged = merged.ends_with('*').then_some(merged);
    // A word after `*` and a space or a hyphen is probably a part of some free text, such as a search term.
    let is_in_text = merged.is_some() && prefix.ends_with([' ', '-', '+', '%']);
    // The letters before a number, as in `user17`, are a token of their own. They count for the length of the word.
    let letters = prefix.bytes().rev().take_while(u8::is_ascii_alphabetic).count();
    let mut groups = Vec::new();
    let mut others = Vec::new();
    for (token, samples) in by_token {
        // A number is an id, unless most keys have it, like the version in `:1:`. A short word such as `s3` is no id.
        let is_id = token.iter().any(u8::is_ascii_digit)
            && letters + token.len() > SHORT_TOKEN_BYTES_MAX
            || token.iter().all(u8::is_ascii_digit) && 2 * samples.len() <= count;
        if !is_id
            && !is_in_text
            && may_show(token, &samples)
            && PrefixCounts::of(&samples).importance(whole) >= SHARE_MIN
        {
            groups.push((format!("{prefix}{}", String::from_utf8_lossy(token)), samples));
        } else {
            others.extend(samples);
        }
    }
    if !others.is_empty() {
        groups.push((merged.map_or_else(|| format!("{prefix}*"), str::to_owned), others));
    }
    groups
}

/// Returns the length of the token at the start of `rest`, which must not be empty. An e-mail address is one token.
fn token_length(rest: &[u8]) -> usize {
    let run = |ends: fn(&u8) -> bool| rest.iter().position(ends).unwrap_or(rest.len());
    let address = run(|it| it.is_ascii_punctuation() && !b"@.-_+%'".contains(it));
    if rest[..address].contains(&b'@') || rest[..address].windows(3).any(|it| it == b"%40") {
        return address;
    }
    let word = run(|it| it.is_ascii_punctuation() || *it == b' ').max(1);
    // A name with a number, such as `user17`, is two tokens.
    let letters = run(|it| !it.is_ascii_alphabetic());
    if letters >= 4 && rest[letters..word].iter().all(u8::is_ascii_digit) { letters } else { word }
}

/// Returns whether a token is printable, and unlikely to be personal data.
fn may_show(token: &[u8], samples: &[Suffix<'_>]) -> bool {
    if let [mark] = token
        && (mark.is_ascii_punctuation() || *mark == b' ')
    {
        return *mark != b'*';
    }
    let mut keys = BTreeSet::new();
    str::from_utf8(token).is_ok_and(|word| word.chars().all(char::is_alphanumeric))
        && (samples.iter().any(|(it, _)| keys.insert(it.hash) && keys.len() >= KEYS_MIN)
            || QUEUE_WORDS.split(' ').any(|word| word.as_bytes() == token))
}

#[cfg(test)]
pub(super) mod tests {
    use std::hash::{DefaultHasher, Hash, Hasher};

    use super::*;

    fn hash(value: impl Hash) -> u64 {
        let mut hasher = DefaultHasher::new();
        value.hash(&mut hasher);
        hasher.finish()
    }

    pub(crate) fn stored(key: &str, bytes: u64) -> KeySample {
        let observation = Observation::Stored { bytes, has_ttl: false };
        KeySample { db: 0, hash: hash(key), key: key.as_bytes().into(), weight: 1.0, observation }
    }

    /// Returns the sorted prefixes of 200 keys for each pattern. `#` becomes a number, `%` an MD5 sum and `~` a name. A pattern
    /// without these is one large key.
    fn prefixes(patterns: &[&str]) -> Vec<String> {
        let mut samples = Vec::new();
        for pattern in patterns {
            let count = if pattern.contains(['#', '%', '~']) { 200 } else { 1 };
            samples.extend((0..count).map(|number| {
                let md5 = format!("{:016x}{:016x}", hash((pattern, number)), hash(number));
                let name = md5.replace(|it: char| it.is_ascii_digit(), "");
                let key = pattern.replace('#', &number.to_string()).replace('%', &md5);
                stored(&key.replace('~', &name), 20_000 / count)
            }));
        }
        let rows = group_by_prefix(&samples).into_iter().filter_map(|(name, _)| Some(name?.1));
        Vec::from_iter(BTreeSet::from_iter(rows))
    }

    #[test]
    fn django() {
        let keys = [
            ":1:django.contrib.sessions.cache%",
            ":1:template.cache.sidebar.%",
            // A node keeps only this beginning of such a key.
            ":1:views.decorators.cache.cache_page..GET.%.%\u{ff}",
        ];
        let expected = [
            ":1:django.contrib.sessions.*",
            ":1:template.cache.sidebar.*",
            ":1:views.decorators.cache.cache_page..GET.*",
        ];
        assert_eq!(prefixes(&keys), expected);
    }

    #[test]
    fn laravel() {
        let cache = "laravel_database_laravel_cache_";
        let keys =
            [&format!("{cache}:%AbCdEfGh"), &format!("{cache}:user:#"), "queues:default:reserved"];
        let expected = [&format!("{cache}:*"), &format!("{cache}:user:*"), keys[2]];
        assert_eq!(prefixes(&keys), expected);
    }

    #[test]
    fn bullmq() {
        let keys = ["bull:emails:#", "bull:emails:#:logs", "bull:emails:wait"];
        assert_eq!(prefixes(&keys), ["bull:emails:*", "bull:emails:*:logs", "bull:emails:wait"]);
    }

    #[test]
    fn personal_data_is_not_shown() {
        let keys = ["cart:alice", "inbox:bob.smith@example.com:#", "{user:~}:name", "id:%-#-~"];
        assert_eq!(prefixes(&keys), ["id:*", "inbox:*", "{user:*}:name"]);
    }

    #[test]
    fn addresses_and_tokens_are_hidden_although_many_keys_share_them() {
        let keys = [
            "mail:alice.smith%40example.com:#",
            "rate:4eC39HqLyjWDarjtT1:#",
            "to:sean.o'x@a.ie:#",
            "try:Summer2024:#",
        ];
        let samples = keys
            .iter()
            .flat_map(|key| (0..50).map(|it| stored(&key.replace('#', &it.to_string()), 9)));
        let rows = group_by_prefix(&Vec::from_iter(samples));
        let names = BTreeSet::from_iter(rows.into_iter().filter_map(|(name, _)| Some(name?.1)));
        assert_eq!(Vec::from_iter(names), ["mail:*", "rate:*", "to:*", "try:Summer*"]);
    }

    #[test]
    fn short_words_with_digits_and_other_alphabets_are_shown() {
        let keys = ["i18n:#", "oauth2:token:%", "s3:meta:#", "user#", "商品:#"];
        assert_eq!(prefixes(&keys), ["i18n:*", "oauth2:token:*", "s3:meta:*", "user*", "商品:*"]);
    }

    #[test]
    fn keys_without_a_common_prefix_are_other_keys() {
        let rows = group_by_prefix(&[stored("alice", 9), stored("bob", 9)]);
        assert!(matches!(rows[..], [(None, PrefixCounts { keys: 2.0, .. })]), "{rows:?}");
    }

    #[test]
    fn the_number_of_rows_is_limited() {
        let word = |number: u32| number.to_string().bytes().map(|it| char::from(it + 49)).collect();
        let keys = (0..9000).map(|it| [word(it % 90), it.to_string()].join(":"));
        let rows = group_by_prefix(&Vec::from_iter(keys.map(|key| stored(&key, 100))));
        assert_eq!(rows.len(), PREFIXES_MAX + 1);
        assert_eq!(rows.iter().map(|(_, counts)| counts.keys).sum::<f64>(), 9000.0);
    }
}
