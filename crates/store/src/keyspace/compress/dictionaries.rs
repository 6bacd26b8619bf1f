//! Chooses the dictionary for new values.
//!
//! A new dictionary is trained when the ratio on fresh samples has changed, and now and then in any case. It replaces the current
//! one only if it is clearly better on samples that it was not trained on.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use crate::entry::{CompressionState, Dictionary, Encoder};
use crate::primitives::UnixMillis;

/// The largest dictionary in bytes. It takes about 100 KB of memory.
const DICTIONARY_BYTES_MAX: usize = 64 * 1024;
/// With more dictionaries, the one with the fewest values is retired.
const DICTIONARIES_MAX: usize = 8;
/// The bytes of samples that a survey collects.
const SAMPLES_BYTES_MAX: usize = 1024 * 1024;
/// Fewer bytes of samples train no dictionary.
const SAMPLES_BYTES_MIN: usize = 16 * 1024;
/// A sample is cut to this many bytes. Behind them, a string's own beginning serves as its dictionary.
const SAMPLE_BYTES_MAX: usize = 8 * 1024;
/// One of this many samples is kept from the training, and tests its result.
const TEST_INTERVAL: usize = 8;
/// The ratio has changed, or a dictionary is better, if the frames differ in size by this factor.
const RATIO_CHANGE_MIN: f64 = 1.1;
/// The least time between two trainings in milliseconds, which limits them to a few percent of a core.
const TRAINING_INTERVAL_MS_MIN: u64 = 3_000;
/// Without a change of the ratio, a dictionary is trained after compression has saved this many bytes, or the size of the keyspace
/// if that is more. Other data may have the same ratio by chance, and gain from its own dictionary.
const SAVED_BYTES_PER_TRAINING_MIN: u64 = 256 * 1024 * 1024;

/// Strings from the keyspace.
#[derive(Default)]
pub(super) struct Samples {
    /// The strings for the training, one after the other.
    training: Vec<u8>,
    training_lengths: Vec<usize>,
    tests: Vec<Vec<u8>>,
}

impl Samples {
    /// Returns which part of the wanted samples has been collected. There are enough at 1.
    pub(super) fn fullness(&self) -> f64 {
        self.training.len() as f64 / SAMPLES_BYTES_MAX as f64
    }

    pub(super) fn add(&mut self, string: &[u8]) {
        let sample = &string[..string.len().min(SAMPLE_BYTES_MAX)];
        if (self.training_lengths.len() + self.tests.len()).is_multiple_of(TEST_INTERVAL) {
            self.tests.push(sample.to_vec());
        } else {
            self.training.extend_from_slice(sample);
            self.training_lengths.push(sample.len());
        }
    }

    /// Returns by which factor an encoder shrinks the test samples.
    fn ratio(&self, encoder: &mut Encoder) -> f64 {
        let frame_bytes = |it: &Vec<u8>| encoder.compress(it).map_or(it.len(), |frame| frame.len());
        self.tests.iter().map(Vec::len).sum::<usize>() as f64
            / self.tests.iter().map(frame_bytes).sum::<usize>() as f64
    }
}

/// The encoder for new values, and the history of its training.
#[derive(Default)]
pub(super) struct Dictionaries {
    encoder: Option<Encoder>,
    /// The earlier dictionaries, which live for as long as a value needs them.
    earlier: Vec<Weak<Dictionary>>,
    /// The time of the latest training, and the ratio of the encoder after it.
    trained: Option<(UnixMillis, f64)>,
    /// The memory that compression has freed since the latest training, in bytes.
    pub(super) saved_bytes: u64,
    /// Whether no pass has ended since the dictionary was replaced. Values that did not shrink before are then tried again.
    pub(super) is_new: bool,
}

impl Dictionaries {
    /// Returns the encoder for new values; `None` until it is [chosen](Self::choose).
    pub(super) fn encoder(&mut self) -> Option<&mut Encoder> {
        self.encoder.as_mut()
    }

    /// Keeps the dictionary, or replaces it with one that is trained on `samples`. The keyspace takes `used_bytes`.
    pub(super) fn choose(
        &mut self,
        samples: &Samples,
        now: UnixMillis,
        used_bytes: u64,
        state: &Arc<CompressionState>,
    ) {
        if self.encoder.is_none() {
            self.encoder = Encoder::new(state, &[]);
        }
        let is_resting =
            self.trained.is_some_and(|(at, _)| now.0.abs_diff(at.0) < TRAINING_INTERVAL_MS_MIN);
        let Some(encoder) = self
            .encoder
            .as_mut()
            .filter(|_| !is_resting && samples.training.len() >= SAMPLES_BYTES_MIN)
        else {
            return;
        };
        let ratio = samples.ratio(encoder);
        let has_changed =
            |(_, before): (_, f64)| (ratio / before).max(before / ratio) >= RATIO_CHANGE_MIN;
        if !self.trained.is_none_or(has_changed)
            && self.saved_bytes < used_bytes.max(SAVED_BYTES_PER_TRAINING_MIN)
        {
            return;
        }
        self.trained = Some((now, ratio));
        self.saved_bytes = 0;
        let bytes_max = DICTIONARY_BYTES_MAX.min(samples.training.len() / 8);
        // Training fails if the samples are too few or too uniform. Then the old dictionary stays.
        let content =
            zstd::dict::from_continuous(&samples.training, &samples.training_lengths, bytes_max);
        let Some(mut challenger) = content.ok().and_then(|content| Encoder::new(state, &content))
        else {
            return;
        };
        let new_ratio = samples.ratio(&mut challenger);
        if new_ratio >= ratio * RATIO_CHANGE_MIN {
            self.trained = Some((now, new_ratio));
            self.earlier.push(Arc::downgrade(&std::mem::replace(encoder, challenger).dictionary));
            self.is_new = true;
            self.retire_surplus();
        }
    }

    fn retire_surplus(&mut self) {
        self.earlier.retain(|it| it.strong_count() > 0);
        if self.earlier.len() >= DICTIONARIES_MAX {
            self.earlier.sort_by_cached_key(Weak::strong_count);
            self.earlier.remove(0).upgrade().inspect(|it| it.is_retired.store(true, Relaxed));
        }
    }
}
