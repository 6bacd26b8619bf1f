//! Finds the patterns whose keys are used together. [`propose`] is a pure function of the samples of a few seconds.

use std::collections::{BTreeMap, BTreeSet};

use annulet_ring::KeyPattern;

use super::{CallSample, GroupSamples, Sampled, StepSample};

/// A key or a proposal counts only if it is in this many samples.
const SAMPLES_MIN: u64 = 8;
/// A key is *hot* from this many steps per second on.
const HOT_RATE_MIN: u64 = 10;
/// A proposal needs this many steps per second.
const PROPOSAL_RATE_MIN: u64 = 20;
/// A prefix belongs to a cache if it gets more than this many reads per second, and more than 1/[`CACHE_SHARE`] of all reads.
const CACHE_RATE_MIN: u64 = 100;
const CACHE_SHARE: u64 = 10;
/// A queue reads its own keys up to this many times for each of its steps.
const READS_PER_STEP: u64 = 3;
/// A prefix in a group has turned out to be a cache if it gets this many times as many reads as other commands.
const READS_PER_WRITE: u64 = 10;
/// This many proposed names with the same [stem] are replaced by that stem.
const NAMES_PER_STEM: usize = 8;
/// A window takes no further samples when it has this many, which limits the work in a large cluster.
const WINDOW_SAMPLES_MAX: usize = 4096;

/// The samples of all nodes in a span of time. Each has its weight, which is the thousandths of requests that it stands for.
#[derive(Debug, Clone, Default, Hash)]
pub(crate) struct Window {
    steps: Vec<(StepSample, u64)>,
    calls: Vec<(CallSample, u64)>,
    /// The milliseconds that the samples cover.
    span_ms: u64,
}

/// How many samples, and how much weight, speak for a key or a pattern.
#[derive(Clone, Copy, Default)]
struct Support {
    samples: u64,
    weight: u64,
}

impl Support {
    fn add(&mut self, weight: u64) {
        *self = Self { samples: self.samples + 1, weight: self.weight.saturating_add(weight) };
    }
}

impl Window {
    /// Adds the samples of a heartbeat that has arrived `age_ms` after the beginning of the window.
    pub(crate) fn add(&mut self, GroupSamples { steps, calls }: GroupSamples, age_ms: u64) {
        fn weighted<T>(Sampled { count, items }: Sampled<T>) -> impl Iterator<Item = (T, u64)> {
            let weight = count.saturating_mul(1000) / items.len().max(1) as u64;
            items.into_iter().map(move |it| (it, weight))
        }
        if self.steps.len() + self.calls.len() < WINDOW_SAMPLES_MAX {
            self.steps.extend(steps.into_iter().flat_map(weighted));
            self.calls.extend(weighted(calls));
            self.span_ms = age_ms;
        }
    }

    /// Returns a weight as requests per second. The samples of less than a second count as those of a whole one.
    fn rate(&self, weight: u64) -> u64 {
        weight / self.span_ms.max(1000)
    }

    /// Returns the rate of the commands in a database that pass a test.
    fn call_rate(&self, db: u8, test: impl Fn(&CallSample) -> bool) -> u64 {
        let calls = self.calls.iter().filter(|(it, _)| it.db == db && test(it));
        self.rate(calls.map(|(_, weight)| *weight).fold(0, u64::saturating_add))
    }

    /// Returns the commands per second on the keys of a pattern.
    pub(crate) fn commands_per_second(&self, db: u8, pattern: &KeyPattern) -> u64 {
        self.call_rate(db, |it| pattern.matches(it.key.as_bytes()))
    }

    /// Returns whether a pattern is a prefix that gets many of the reads in its database, beyond the `usual` number per second.
    fn has_many_reads(&self, db: u8, pattern: &KeyPattern, usual: u64) -> bool {
        let reads = self
            .call_rate(db, |it| it.is_cache_read && pattern.matches(it.key.as_bytes()))
            .saturating_sub(usual);
        let all_reads = self.call_rate(db, |it| it.is_cache_read);
        pattern.is_prefix() && reads > CACHE_RATE_MIN && reads > all_reads / CACHE_SHARE
    }

    /// Returns whether clients read a proposal with `rate` steps per second like a cache. That also shows a cache which is still small.
    pub(crate) fn is_cache(&self, db: u8, pattern: &KeyPattern, rate: u64) -> bool {
        self.has_many_reads(db, pattern, 0) && {
            let keys = self.steps.iter().flat_map(|(it, _)| &it.keys);
            let stems = BTreeSet::from_iter(
                keys.filter(|it| pattern.matches(it.as_bytes())).map(|it| stem(it)),
            );
            let own_reads = self.call_rate(db, |it| {
                it.is_cache_read
                    && pattern.matches(it.key.as_bytes())
                    && stems.contains(&stem(&it.key))
            });
            self.has_many_reads(db, pattern, own_reads.min(rate.saturating_mul(READS_PER_STEP)))
        }
    }

    /// Returns whether clients read a pattern of the group like a cache. Its steps are no longer sampled.
    pub(crate) fn is_grouped_cache(&self, db: u8, pattern: &KeyPattern) -> bool {
        let others =
            self.call_rate(db, |it| !it.is_cache_read && pattern.matches(it.key.as_bytes()));
        self.has_many_reads(db, pattern, others.saturating_mul(READS_PER_WRITE))
    }
}

/// Returns the patterns that would keep the busy steps of a database in one slot, each with its steps per second. No result is
/// refused, and none covers another.
pub(crate) fn propose(
    window: &Window,
    db: u8,
    is_refused: impl Fn(&KeyPattern) -> bool,
) -> BTreeMap<KeyPattern, u64> {
    let steps = || window.steps.iter().filter(|(it, _)| it.db == db && it.keys.len() > 1);
    let reaches = |it: &Support, rate| it.samples >= SAMPLES_MIN && window.rate(it.weight) >= rate;
    let mut keys = BTreeMap::<&str, Support>::new();
    for (step, weight) in steps() {
        step.keys.iter().for_each(|key| keys.entry(key).or_default().add(*weight));
    }
    let mut votes = BTreeMap::<String, Support>::new();
    for (step, weight) in steps() {
        let names = step.keys.iter().map(String::as_str);
        // A shortened name may stand for many keys.
        let (hot, cold): (Vec<_>, Vec<_>) =
            names.partition(|key| !key.ends_with('*') && reaches(&keys[key], HOT_RATE_MIN));
        // Steps without hot keys do not wait for each other, and so scale with the nodes.
        if hot.len() < if step.is_queue_like { 1 } else { 2 } {
            continue;
        }
        let is_allowed = |text: &String| text.parse().is_ok_and(|it| !is_refused(&it));
        let texts = match common_prefix(&step.keys).filter(|it| !cold.is_empty() && is_allowed(it))
        {
            Some(prefix) => BTreeSet::from([prefix]),
            None => hot
                .into_iter()
                .map(str::to_owned)
                .chain(cold.into_iter().filter_map(stem))
                .collect(),
        };
        texts.into_iter().for_each(|text| votes.entry(text).or_default().add(*weight));
    }
    votes.retain(|_, it| reaches(it, PROPOSAL_RATE_MIN));
    let mut stems = BTreeMap::<String, Vec<Support>>::new();
    for (name, support) in votes.iter().filter(|(text, _)| !text.ends_with('*')) {
        stem(name).into_iter().for_each(|stem| stems.entry(stem).or_default().push(*support));
    }
    let stems = stems.into_iter().filter(|(_, names)| names.len() >= NAMES_PER_STEM);
    votes.extend(stems.map(|(stem, names)| (stem, names[0])));
    let parsed = votes
        .into_iter()
        .filter_map(|(text, it)| Some((text.parse().ok()?, window.rate(it.weight))));
    let mut proposals: BTreeMap<KeyPattern, u64> =
        parsed.filter(|(it, _)| !is_refused(it)).collect();
    let prefixes = Vec::from_iter(proposals.keys().filter(|it| it.is_prefix()).cloned());
    proposals.retain(|pattern, _| prefixes.iter().all(|it| it == pattern || !it.covers(pattern)));
    proposals
}

/// Returns the longest common prefix of some keys that ends in a colon, as a pattern.
fn common_prefix(keys: &[String]) -> Option<String> {
    let first = keys.first()?;
    let mut prefixes = first.rmatch_indices(':').map(|(at, _)| &first[..=at]);
    prefixes
        .find(|prefix| keys.iter().all(|key| key.starts_with(prefix)))
        .map(|it| format!("{it}*"))
}

/// Returns the prefix of a key before its id, as a pattern. The id is the first word that is a number or a long word with a digit, or
/// else the last word.
fn stem(key: &str) -> Option<String> {
    let is_delimiter = |it| ":.-_/".contains(it);
    let mut length = 0;
    for word in key.split_inclusive(is_delimiter) {
        let Some(text) = word.strip_suffix(is_delimiter) else { break };
        let digits = text.bytes().filter(u8::is_ascii_digit).count();
        if digits > 0
            && (digits == text.len() || text.len() >= 8)
            && key[..length].contains(char::is_alphabetic)
        {
            break;
        }
        length += word.len();
    }
    key[..length].contains(char::is_alphabetic).then(|| format!("{}*", &key[..length]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a window of 5 s with 100 samples of each kind of step, which stand for `rate` steps per second. `#` becomes an id.
    fn window(steps: &[&str], rate: u64, is_queue_like: bool) -> Window {
        let mut window = Window::default();
        for step in steps {
            let sample = |id: u32| {
                let keys = step.split(' ').map(|key| key.replace('#', &id.to_string())).collect();
                StepSample { db: 0, keys, is_queue_like }
            };
            let steps = [
                Sampled::default(),
                Sampled { count: 5 * rate, items: (0..100).map(sample).collect() },
            ];
            window.add(GroupSamples { steps, ..GroupSamples::default() }, 5000);
        }
        window
    }

    fn proposed(window: &Window, refused: &str) -> String {
        let proposals = propose(window, 0, |it| it.as_str() == refused);
        Vec::from_iter(proposals.keys().map(KeyPattern::as_str)).join(" ")
    }

    #[test]
    fn job_queues_get_their_prefixes_or_their_names() {
        let steps = [
            "app:bull:mail:wait app:bull:mail:active app:bull:mail:#",
            "app:bull:mail:wait app:bull:mail:meta",
            "app:rq:queue:default app:rq:job:#",
            "unacked unacked_index",
            "pending job.#.log",
        ];
        let expected = "app:bull:mail:* app:rq:* job.* pending unacked unacked_index";
        assert_eq!(proposed(&window(&steps, 200, true), ""), expected);
    }

    #[test]
    fn a_refused_prefix_gives_way_to_narrower_patterns() {
        let window = window(&["app:pending app:job:#"], 200, true);
        assert_eq!(proposed(&window, ""), "app:*");
        assert_eq!(proposed(&window, "app:*"), "app:job:* app:pending");
    }

    #[test]
    fn rare_steps_and_steps_that_share_no_keys_get_no_group() {
        assert_eq!(proposed(&window(&["q:wait q:active q:#"], 15, true), ""), "");
        assert_eq!(proposed(&window(&["t:#:wait t:#:active"], 5000, true), ""), "");
        assert_eq!(proposed(&window(&["app:hits app:page:#"], 5000, false), ""), "");
        assert_eq!(proposed(&window(&["session:* user:*"], 5000, true), ""), "");
    }

    #[test]
    fn many_names_with_one_stem_become_a_prefix() {
        let step = Vec::from_iter(('a'..='h').map(|it| format!("queue:{it}"))).join(" ");
        assert_eq!(proposed(&window(&[&step], 200, true), ""), "queue:*");
    }

    /// Returns the window of a queue with 200 steps per second, in which one key also gets `reads` and `writes` per second.
    fn queue_with_calls(key: &str, reads: u64, writes: u64) -> Window {
        let mut window = window(&["app:pending app:job:#"], 200, true);
        for (rate, is_cache_read) in [(reads, true), (writes, false)] {
            let items = vec![CallSample { db: 0, key: key.to_owned(), is_cache_read }];
            window.add(
                GroupSamples {
                    calls: Sampled { count: 5 * rate, items },
                    ..GroupSamples::default()
                },
                5000,
            );
        }
        window
    }

    #[test]
    fn a_prefix_is_a_cache_if_it_has_more_reads_than_its_jobs_explain() {
        let is_cache = |key, reads| {
            queue_with_calls(key, reads, 0).is_cache(0, &"app:*".parse().unwrap(), 200)
        };
        assert!(is_cache("app:page:1", 400) && is_cache("app:job:1", 2000));
        assert!(
            !is_cache("app:page:1", 50) && !is_cache("app:job:1", 400) && !is_cache("page:1", 2000)
        );
    }

    #[test]
    fn a_grouped_prefix_is_a_cache_only_if_it_is_rarely_written() {
        let is_cache = |writes| {
            queue_with_calls("app:job:1", 2000, writes)
                .is_grouped_cache(0, &"app:*".parse().unwrap())
        };
        assert!(is_cache(100) && !is_cache(400));
    }
}
