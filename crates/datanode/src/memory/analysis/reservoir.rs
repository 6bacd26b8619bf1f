//! A random sample of limited size from a stream of weighted observations.

use annulet_cluster::analysis::KeySample;

/// The most samples that are kept.
const SAMPLES_MAX: usize = 4096;
/// A sample is dropped when its weight has faded below this.
const WEIGHT_MIN: f64 = 0.1;

/// Keeps each observation with a probability that is proportional to its weight. The sum of the weights stays about the same.
#[derive(Debug, Default)]
pub(super) struct Reservoir {
    pub(super) samples: Vec<KeySample>,
    /// An observation of at least this weight is always kept. A lighter one gets this weight if it is kept.
    threshold: f64,
    threshold_min: f64,
    random: u64,
}

impl Reservoir {
    /// Creates a reservoir in which each new sample stands for at least this weight, even while there is room.
    pub(super) fn with_threshold(threshold: f64) -> Self {
        Self { threshold, threshold_min: threshold, ..Self::default() }
    }

    /// Offers an observation. `sample` is called with its new weight if it is kept.
    pub(super) fn offer(&mut self, weight: f64, sample: impl FnOnce(f64) -> KeySample) {
        if let Some(weight) = self.draw(weight).filter(|_| self.samples.len() < SAMPLES_MAX) {
            self.samples.push(sample(weight));
        }
    }

    /// Multiplies all weights by `factor`.
    pub(super) fn fade(&mut self, factor: f64) {
        self.threshold = (self.threshold * factor).max(self.threshold_min);
        self.samples.iter_mut().for_each(|sample| sample.weight *= factor);
        self.samples.retain(|sample| sample.weight >= WEIGHT_MIN);
    }

    /// Drops about a third of the samples if the reservoir is nearly full.
    pub(super) fn make_room(&mut self) {
        if self.samples.len() < SAMPLES_MAX * 3 / 4 {
            return;
        }
        let total: f64 = self.samples.iter().map(|sample| sample.weight).sum();
        self.threshold = self.threshold.max(total / (SAMPLES_MAX / 2) as f64);
        let mut samples = std::mem::take(&mut self.samples);
        samples.retain_mut(|it| self.draw(it.weight).map(|weight| it.weight = weight).is_some());
        self.samples = samples;
    }

    /// Decides whether an observation is kept, and returns its new weight.
    fn draw(&mut self, weight: f64) -> Option<f64> {
        self.random =
            self.random.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        let fraction = f64::from((self.random >> 32) as u32) / f64::from(u32::MAX);
        (weight >= fraction * self.threshold).then_some(weight.max(self.threshold))
    }
}
