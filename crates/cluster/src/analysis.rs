//! Explains the cache: what takes its memory, why reads miss, and what another node would gain (docs/internals/observability.md).
//!
//! Each DataNode answers `ANALYSIS` with a [`NodeAnalysis`]. [`Analysis::merge`] makes one document of these answers, which
//! `annulet analyze` and the dashboard show. Ratios and shares are fractions from 0 to 1, and `None` means that a figure is unknown.

mod prefixes;

use std::collections::BTreeMap;

use annulet_ring::printable;
use serde::{Deserialize, Serialize};

pub use self::prefixes::{KeySample, Observation, PrefixCounts, PrefixName, group_by_prefix};

/// The sizes for which each node forecasts its hits, as multiples of its memory.
pub const SIZES: [f64; 10] =
    [0.5, 2.0 / 3.0, 5.0 / 6.0, 1.0, 7.0 / 6.0, 4.0 / 3.0, 1.5, 2.0, 2.5, 3.0];
/// The index of the present size in [`SIZES`].
pub const PRESENT_SIZE: usize = 3;
/// The most prefixes in the document.
const PREFIXES_MAX: usize = 20;
/// A ratio that rests on fewer samples is unknown.
const SAMPLES_MIN: f64 = 30.0;
/// The reasons for misses are unknown if they rest on fewer different keys.
const MISSED_KEYS_MIN: f64 = 10.0;
/// If an estimate from a sample is below this share of the measured total, the sample has missed something large.
const EXPLAINED_SHARE_MIN: f64 = 0.75;

/// Why a read did not find its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MissReason {
    /// The key was evicted, and would still exist otherwise.
    Evicted,
    /// The deadline of the key has passed.
    Expired,
    /// A client has deleted the key.
    Deleted,
    /// The key has never existed, or the node does not remember it.
    Unknown,
}

/// Why a node has no forecast, or not for all sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ForecastGap {
    /// The node has no `maxmemory`.
    NoLimit,
    /// The policy of the sharded databases is `noeviction`.
    NoEviction,
    /// The node moves cold values to disk.
    Spilling,
    /// The node has seen too few reads since it started.
    Started,
    /// The node has seen too few reads since it gained or lost slots.
    SlotsChanged,
    /// The node has seen too few reads since its settings changed.
    SettingsChanged,
    /// The node has seen too few reads since a flush.
    Flushed,
    /// The sample has too few keys.
    FewKeys,
    /// The sample does not explain the evictions.
    Unexplained,
    /// The keys that cannot be evicted leave no room at some size.
    Unevictable,
}

impl ForecastGap {
    fn note(self) -> String {
        let since = |event: &str| {
            format!(
                "Not enough data for the whole forecast: there were too few recent reads since {event}."
            )
        };
        match self {
            Self::NoLimit => "There is no forecast: a node without maxmemory evicts nothing, so more memory would not raise its hit ratio.".into(),
            Self::NoEviction => "There is no forecast, because maxmemory-policy is noeviction.".into(),
            Self::Spilling => "There is no forecast for nodes that spill values to disk.".into(),
            Self::Started => since("a node started"),
            Self::SlotsChanged => since("slots moved or failed over"),
            Self::SettingsChanged => since("the memory, eviction, replica or sharding settings changed"),
            Self::Flushed => since("a database was flushed"),
            Self::FewKeys => "Not enough data for the whole forecast: too few different keys are in use.".into(),
            Self::Unexplained => "Not enough data for a forecast: the sampled keys do not explain the evictions. A few large keys may take most of the memory.".into(),
            Self::Unevictable => "There is no forecast for sizes at which the keys that cannot be evicted take all memory.".into(),
        }
    }
}

/// The recent reads of one node, and their forecast. A read loses half of its weight in an hour.
///
/// The nodes have counted for different spans of time. So each [scales](Self::scale) its counts to its present reads per second.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeForecast {
    /// The number of nodes that own slots.
    pub nodes: usize,
    /// The number of replicas that each slot should have.
    pub replicas: usize,
    /// The number of lookups on which the figures rest. It is not scaled.
    pub evidence: f64,
    /// The lookups of reading commands.
    pub reads: f64,
    /// The lookups that found their key.
    pub hits: f64,
    /// How many of the lookups would have found their key at each of the [`SIZES`].
    pub curve: [Option<f64>; SIZES.len()],
    /// Why `curve` is incomplete.
    pub gap: Option<ForecastGap>,
    /// Whether evictions in unsharded databases cause a notable part of the misses.
    pub has_unsharded_evictions: bool,
}

impl NodeForecast {
    /// Multiplies the reads and all hits by `factor`.
    pub fn scale(&mut self, factor: f64) {
        let counts = [&mut self.reads, &mut self.hits].into_iter();
        counts.chain(self.curve.iter_mut().flatten()).for_each(|count| *count *= factor);
    }

    /// Returns the hits at a multiple of the node's memory, which is interpolated between the [`SIZES`].
    pub fn hits_at(&self, size: f64) -> Option<f64> {
        let above = SIZES.iter().position(|it| *it > size - 1e-9)?;
        if SIZES[above] < size + 1e-9 {
            return self.curve[above];
        }
        let below = above.checked_sub(1)?;
        let part = (size - SIZES[below]) / (SIZES[above] - SIZES[below]);
        Some(self.curve[below]? * (1.0 - part) + self.curve[above]? * part)
    }

    /// Returns the hits if each node had twice its memory. That would help an unsharded database too, by an unknown amount.
    pub fn hits_with_twice_the_memory(&self) -> Option<f64> {
        self.hits_at(2.0).filter(|_| !self.has_unsharded_evictions)
    }

    /// Returns the hits in a cluster with this many more nodes of the average size.
    pub fn hits_with_nodes(&self, added: isize) -> Option<f64> {
        // While there are too few nodes for all replicas, a new node only holds further copies.
        let room = |nodes: usize| nodes as f64 / nodes.min(self.replicas.saturating_add(1)) as f64;
        let nodes = self.nodes.checked_add_signed(added).filter(|it| *it > 0)?;
        self.hits_at(room(nodes) / room(self.nodes.max(1)))
    }
}

/// The answer of a DataNode to `ANALYSIS`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct NodeAnalysis {
    /// The node's reads and their forecast.
    pub forecast: NodeForecast,
    /// The node's `maxmemory`.
    pub memory_bytes_max: u64,
    /// The measured memory of the keys that the node owns, as if no value were compressed.
    pub key_bytes: u64,
    /// The memory of further keys, which could not be sampled because a slow command had their slots.
    pub busy_bytes: u64,
    /// Whether the node has compressed values.
    pub has_compressed: bool,
    /// Whether the node has evicted keys recently.
    pub has_evicted: bool,
    /// The estimates for each prefix.
    pub prefixes: Vec<(PrefixName, PrefixCounts)>,
}

impl NodeAnalysis {
    /// Returns the JSON document that is sent.
    pub fn to_json(&self) -> Vec<u8> {
        // Numbers, strings and lists always serialize.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

/// The analysis of a whole cluster.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Analysis {
    /// The measured hit ratio of the recent reads.
    pub hit_ratio: Option<f64>,
    /// The reasons for their misses.
    pub misses: Option<MissShares>,
    /// The hit ratio of the same reads in clusters of other sizes.
    pub forecast: Option<Forecast>,
    /// Complete sentences for the operator.
    pub notes: Vec<String>,
    /// The prefixes, with the most memory first. The last row may stand for all other keys.
    pub prefixes: Vec<PrefixRow>,
}

/// The share of each [`MissReason`] in some misses.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[expect(missing_docs, reason = "MissReason describes the fields")]
pub struct MissShares {
    pub evicted: f64,
    pub expired: f64,
    pub deleted: f64,
    pub unknown: f64,
}

impl MissShares {
    fn of(counts: &PrefixCounts) -> Option<Self> {
        let total: f64 = counts.misses.iter().sum();
        let [evicted, expired, deleted, unknown] = counts.misses.map(|it| it / total);
        (counts.missed_keys >= MISSED_KEYS_MIN && total > 0.0).then_some(Self {
            evicted,
            expired,
            deleted,
            unknown,
        })
    }
}

/// The hit ratios of clusters of other sizes.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Forecast {
    /// The number of nodes now.
    pub nodes: usize,
    /// The sum of their `maxmemory`.
    pub memory_bytes: u64,
    /// The hit ratio without one node of the average size.
    pub one_node_less: Option<f64>,
    /// The hit ratio with another node of the average size.
    pub one_node_more: Option<f64>,
    /// The hit ratio if each node had twice its memory.
    pub twice_the_memory: Option<f64>,
    /// The hit ratio at each size that the sample covers, in ascending order.
    pub curve: Vec<CurvePoint>,
}

/// The hit ratio at one size.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct CurvePoint {
    /// The sum of `maxmemory` over all nodes.
    pub memory_bytes: u64,
    /// The forecast for that memory.
    pub hit_ratio: f64,
}

/// The estimates for the keys with one prefix.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PrefixRow {
    /// The number of the database; `None` in the row for all other keys.
    pub db: Option<u8>,
    /// The prefix, in which `*` stands for any text; `None` in the row for all other keys.
    pub prefix: Option<String>,
    /// The number of keys.
    pub keys: u64,
    /// Their memory as MEMORY USAGE reports it, which is without replicas and before compression.
    pub memory_bytes: u64,
    /// Their share of the memory of all keys.
    pub memory_share: f64,
    /// The recent commands per second on them. A script or a transaction counts as one command, for one of its keys.
    pub commands_per_second: u64,
    /// The share of one core that their owners spend in those commands. Reading requests and sending replies is not included.
    pub cpu_share: f64,
    /// The hit ratio of their recent reads.
    pub hit_ratio: Option<f64>,
    /// The share of the keys that have no deadline.
    pub without_ttl_share: Option<f64>,
    /// The reasons for their misses.
    pub misses: Option<MissShares>,
}

impl Analysis {
    /// Merges the answers of all nodes that hold slots, each with the node's id. An answer is `None` if the node has given none.
    pub fn merge(answers: &[(String, Option<NodeAnalysis>)]) -> Self {
        let nodes = Vec::from_iter(answers.iter().filter_map(|(_, answer)| answer.as_ref()));
        let silent = answers.iter().filter(|(_, answer)| answer.is_none());
        let mut notes = Vec::from_iter(silent.map(|(id, _)| {
            format!(
                "Not enough data: node {id} has not answered, so its keys and reads are missing."
            )
        }));
        let sum = |count: fn(&NodeAnalysis) -> f64| nodes.iter().map(|it| count(it)).sum::<f64>();
        let reads = sum(|it| it.forecast.reads);
        let hits = sum(|it| it.forecast.hits);
        let forecast = notes.is_empty().then(|| forecast(&nodes, reads, &mut notes)).flatten();

        let mut rows = BTreeMap::<PrefixName, PrefixCounts>::new();
        let mut whole = PrefixCounts::default();
        for (name, counts) in nodes.iter().flat_map(|it| &it.prefixes) {
            rows.entry(name.clone()).or_default().add(counts);
            whole.add(counts);
        }
        let unseen_bytes = unexplained(whole.bytes, sum(|it| it.key_bytes as f64));
        for (bytes, cause) in [
            (unseen_bytes, "The sample has missed some large keys"),
            (
                sum(|it| it.busy_bytes as f64),
                "A slow command has kept some keys from being sampled",
            ),
        ] {
            if bytes > 0.0 {
                rows.entry(None).or_default().bytes += bytes;
                whole.bytes += bytes;
                notes.push(format!("{cause}. Their memory is in the row for other keys."));
            }
        }
        if nodes.iter().any(|it| it.has_compressed) {
            notes.push("The memory of each prefix is its size before compression.".into());
        }
        // A single missing key that clients read all the time is rarely in the sample.
        whole.misses[MissReason::Unknown as usize] +=
            unexplained(whole.misses.iter().sum(), reads - hits);
        let row = |(name, counts): (PrefixName, PrefixCounts)| PrefixRow {
            db: name.as_ref().map(|(db, _)| *db),
            prefix: name.map(|(_, prefix)| printable(prefix.as_bytes())),
            keys: counts.keys.round() as u64,
            memory_bytes: counts.bytes as u64,
            memory_share: counts.bytes / whole.bytes.max(1.0),
            commands_per_second: counts.commands.round() as u64,
            cpu_share: counts.cpu_micros / 1e6,
            hit_ratio: (counts.read_samples >= SAMPLES_MIN && counts.reads > 0.0)
                .then(|| counts.hits / counts.reads),
            without_ttl_share: (counts.keys > 0.0).then(|| counts.keys_without_ttl / counts.keys),
            misses: MissShares::of(&counts),
        };
        let rows = prefixes::keep_most_important(rows, PREFIXES_MAX);
        Self {
            hit_ratio: (reads > 0.0 && sum(|it| it.forecast.evidence) >= SAMPLES_MIN)
                .then(|| hits / reads),
            misses: MissShares::of(&whole),
            forecast,
            notes,
            prefixes: rows.into_iter().map(row).collect(),
        }
    }
}

/// Returns by how much an estimate is below the measured total, if chance does not account for that. Otherwise returns 0.
fn unexplained(estimate: f64, measured: f64) -> f64 {
    if estimate < EXPLAINED_SHARE_MIN * measured { measured - estimate } else { 0.0 }
}

/// Adds up the forecasts of all nodes, which have had `reads` in all. Appends to `notes` what is missing, and why.
fn forecast(nodes: &[&NodeAnalysis], reads: f64, notes: &mut Vec<String>) -> Option<Forecast> {
    let ratio = |hits: &dyn Fn(&NodeForecast) -> Option<f64>| {
        let hits = nodes.iter().map(|it| hits(&it.forecast)).sum::<Option<f64>>()?;
        (reads > 0.0).then(|| hits / reads)
    };
    let present = ratio(&|it| it.hits_at(1.0));
    let one_node_less = ratio(&|it| it.hits_with_nodes(-1));
    let one_node_more = ratio(&|it| it.hits_with_nodes(1));
    let twice_the_memory = ratio(&NodeForecast::hits_with_twice_the_memory);
    // A gap that only shortens the curve needs no note.
    if [present, one_node_more, twice_the_memory].contains(&None)
        || nodes.len() > 1 && one_node_less.is_none()
    {
        notes.extend(nodes.iter().filter_map(|it| it.forecast.gap).min().map(ForecastGap::note));
    }
    present?;
    let memory_bytes = nodes.iter().map(|it| it.memory_bytes_max).fold(0, u64::saturating_add);
    if nodes.iter().any(|it| it.forecast.has_unsharded_evictions) {
        notes.push("An unsharded database evicts keys that are read again. Another node does not help it, and the forecast leaves it unchanged.".into());
    } else if nodes.iter().all(|it| !it.has_evicted) {
        notes.push(
            "No node has evicted keys recently, so more memory would not have helped.".into(),
        );
    }
    let point = |size: f64| {
        let hit_ratio = ratio(&|it| it.hits_at(size))?;
        Some(CurvePoint { memory_bytes: (memory_bytes as f64 * size) as u64, hit_ratio })
    };
    Some(Forecast {
        nodes: nodes.len(),
        memory_bytes,
        one_node_less,
        one_node_more,
        twice_the_memory,
        curve: SIZES.into_iter().filter_map(point).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::prefixes::tests::stored;
    use super::*;

    /// Returns the answer of one of `nodes` nodes, whose hit ratio is 0.3 times its size.
    fn answer(nodes: usize, replicas: usize) -> (String, Option<NodeAnalysis>) {
        let curve = SIZES.map(|size| Some(300.0 * size));
        let samples = Vec::from_iter((0..100).map(|it| stored(&format!("user:{it}"), 10)));
        let analysis = NodeAnalysis {
            forecast: NodeForecast {
                nodes,
                replicas,
                evidence: 1e3,
                reads: 1e3,
                hits: 300.0,
                curve,
                ..NodeForecast::default()
            },
            memory_bytes_max: 1000,
            key_bytes: 1000,
            has_evicted: true,
            prefixes: group_by_prefix(&samples),
            ..NodeAnalysis::default()
        };
        ("a".to_owned(), Some(analysis))
    }

    fn percentages(nodes: usize, replicas: usize) -> [Option<u32>; 3] {
        let it = Analysis::merge(&vec![answer(nodes, replicas); nodes]).forecast.unwrap();
        [it.one_node_less, it.one_node_more, it.twice_the_memory]
            .map(|ratio| Some((ratio? * 100.0).round() as u32))
    }

    #[test]
    fn a_node_adds_room_unless_it_only_holds_further_copies() {
        assert_eq!(percentages(3, 0), [Some(20), Some(40), Some(60)]);
        assert_eq!(percentages(10, 1), [Some(27), Some(33), Some(60)]);
        assert_eq!(percentages(2, 1), [Some(30), Some(45), Some(60)]);
        assert_eq!(percentages(1, 1), [None, Some(30), Some(60)]);
    }

    #[test]
    fn there_is_no_forecast_unless_each_node_has_one() {
        let silent = Analysis::merge(&[answer(2, 0), ("b".to_owned(), None)]);
        assert_eq!((silent.forecast, silent.hit_ratio), (None, Some(0.3)));
        assert!(silent.notes[0].contains("node b has not answered"));

        let mut new = NodeAnalysis::default();
        new.forecast.gap = Some(ForecastGap::Started);
        let started = Analysis::merge(&[answer(2, 0), ("b".to_owned(), Some(new))]);
        assert_eq!((started.forecast, started.notes), (None, vec![ForecastGap::Started.note()]));
        assert_eq!(Analysis::merge(&[]).forecast, None);
    }

    #[test]
    fn a_lack_of_data_is_named_only_if_a_figure_is_missing() {
        for (known_sizes, notes) in [(8, 0), (7, 1)] {
            let (id, mut analysis) = answer(3, 0);
            let forecast = &mut analysis.as_mut().unwrap().forecast;
            forecast.curve[known_sizes..].fill(None);
            forecast.gap = Some(ForecastGap::Started);
            assert_eq!(Analysis::merge(&vec![(id, analysis); 3]).notes.len(), notes);
        }
    }

    #[test]
    fn reads_whose_weight_has_faded_to_nothing_give_no_ratios() {
        let (id, mut analysis) = answer(1, 0);
        let (_, counts) = &mut analysis.as_mut().unwrap().prefixes[0];
        (counts.read_samples, counts.missed_keys) = (SAMPLES_MIN, MISSED_KEYS_MIN);
        let row = &Analysis::merge(&[(id, analysis)]).prefixes[0];
        assert_eq!((row.hit_ratio, row.misses.is_none()), (None, true));
    }

    #[test]
    fn memory_that_the_sample_has_missed_belongs_to_no_prefix() {
        let (id, mut analysis) = answer(1, 0);
        analysis.as_mut().unwrap().key_bytes = 4000;
        let rows = Analysis::merge(&[(id, analysis)]).prefixes;
        let shares = Vec::from_iter(rows.iter().map(|it| (it.prefix.as_deref(), it.memory_share)));
        assert_eq!(shares, [(Some("user:*"), 0.25), (None, 0.75)]);
    }
}
