//! A table of metrics: each row is one metric, read by `INFO` and by `GET /metrics`.

mod info_writer;
mod prometheus;

pub use info_writer::InfoWriter;
pub use prometheus::{Exposition, Kind};

/// One metric, read from an `S`.
///
/// The row holds its name in `INFO` and its name for Prometheus; either may be missing.
#[derive(Debug)]
pub struct Metric<S> {
    info: &'static str,
    exported: Option<PrometheusExport>,
    read: MetricReader<S>,
}

#[derive(Debug, Clone, Copy)]
struct PrometheusExport {
    name: &'static str,
    help: &'static str,
    /// The metric is divided by this for Prometheus, which expects seconds.
    divisor: f64,
}

#[derive(Debug)]
enum MetricReader<S> {
    Counter(fn(&S) -> u64),
    Gauge(fn(&S) -> u64),
    /// A gauge that may be below zero.
    Difference(fn(&S) -> i64),
    /// A gauge and its number of decimals in `INFO`.
    Fraction(usize, fn(&S) -> f64),
    /// A counter of seconds.
    Seconds(fn(&S) -> f64),
    Text(fn(&S) -> String),
    Fixed(&'static str),
}

impl<S> Metric<S> {
    /// Describes a number that only rises until it is [reset](Self::counted).
    pub const fn counter(info: &'static str, read: fn(&S) -> u64) -> Self {
        Self::new(info, MetricReader::Counter(read))
    }

    /// Describes a number that rises and falls.
    pub const fn gauge(info: &'static str, read: fn(&S) -> u64) -> Self {
        Self::new(info, MetricReader::Gauge(read))
    }

    /// Describes a number that may be negative.
    pub const fn difference(info: &'static str, read: fn(&S) -> i64) -> Self {
        Self::new(info, MetricReader::Difference(read))
    }

    /// Describes a number with two decimals in `INFO`.
    pub const fn ratio(info: &'static str, read: fn(&S) -> f64) -> Self {
        Self::new(info, MetricReader::Fraction(2, read))
    }

    /// Describes a sum of seconds, with six decimals in `INFO`. It is never reset.
    pub const fn seconds(info: &'static str, read: fn(&S) -> f64) -> Self {
        Self::new(info, MetricReader::Seconds(read))
    }

    /// Describes a text, for `INFO` only.
    pub const fn text(info: &'static str, read: fn(&S) -> String) -> Self {
        Self::new(info, MetricReader::Text(read))
    }

    /// Describes a constant line of `INFO`, for tools that read it although annulet lacks the feature.
    pub const fn fixed(info: &'static str, value: &'static str) -> Self {
        Self::new(info, MetricReader::Fixed(value))
    }

    /// Describes a number that `INFO` does not show; call [`Self::exported`] on it.
    pub const fn unlisted(read: fn(&S) -> f64) -> Self {
        Self::new("", MetricReader::Fraction(0, read))
    }

    /// Shows the metric to Prometheus, too. `help` explains it in a sentence without a full stop.
    pub const fn exported(mut self, name: &'static str, help: &'static str) -> Self {
        self.exported = Some(PrometheusExport { name, help, divisor: 1.0 });
        self
    }

    /// Shows a metric that is in microseconds to Prometheus in seconds.
    pub const fn exported_in_seconds(mut self, name: &'static str, help: &'static str) -> Self {
        self.exported = Some(PrometheusExport { name, help, divisor: 1e6 });
        self
    }

    const fn new(info: &'static str, read: MetricReader<S>) -> Self {
        Self { info, exported: None, read }
    }

    /// Returns the name of the metric's line in `INFO`; empty if it has none.
    pub fn name(&self) -> &'static str {
        self.info
    }

    /// Returns what a counter has counted since the start; `None` for any other metric.
    pub fn counted(&self, source: &S) -> Option<u64> {
        match self.read {
            MetricReader::Counter(read) => Some(read(source)),
            _ => None,
        }
    }

    /// Appends the metric's line to the text of `INFO`. A counter shows what it has counted beyond `baseline`.
    pub fn write_line(&self, source: &S, baseline: u64, lines: &mut InfoWriter) {
        let name = self.info;
        match self.read {
            _ if name.is_empty() => {}
            MetricReader::Counter(read) => lines.line(name, read(source).saturating_sub(baseline)),
            MetricReader::Gauge(read) => lines.line(name, read(source)),
            MetricReader::Difference(read) => lines.line(name, read(source)),
            MetricReader::Fraction(decimals, read) => {
                lines.line(name, format_args!("{:.decimals$}", read(source)));
            }
            MetricReader::Seconds(read) => lines.line(name, format_args!("{:.6}", read(source))),
            MetricReader::Text(read) => lines.line(name, read(source)),
            MetricReader::Fixed(value) => lines.line(name, value),
        }
    }

    /// Appends the metric to the text for Prometheus, if it is shown there. A counter shows what it has counted beyond
    /// `baseline`.
    pub fn write_sample(&self, source: &S, baseline: u64, exposition: &mut Exposition) {
        let Some(PrometheusExport { name, help, divisor }) = self.exported else { return };
        let (kind, value) = match self.read {
            MetricReader::Counter(read) => {
                (Kind::Counter, read(source).saturating_sub(baseline) as f64)
            }
            MetricReader::Gauge(read) => (Kind::Gauge, read(source) as f64),
            MetricReader::Difference(read) => (Kind::Gauge, read(source) as f64),
            MetricReader::Fraction(_, read) => (Kind::Gauge, read(source)),
            MetricReader::Seconds(read) => (Kind::Counter, read(source)),
            MetricReader::Text(_) | MetricReader::Fixed(_) => return,
        };
        exposition.family(name, kind, help);
        exposition.sample(name, &[], value / divisor);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Server {
        keys: u64,
    }

    type ServerMetric = Metric<Server>;

    const TABLE: [ServerMetric; 6] = [
        ServerMetric::counter("keys", |it| it.keys).exported("x_keys_total", "Keys"),
        ServerMetric::gauge("lock_us", |it| it.keys).exported_in_seconds("x_lock_seconds", "Lock"),
        ServerMetric::difference("below", |it| 3 - it.keys as i64),
        ServerMetric::ratio("ratio", |it| it.keys as f64 / 3.0),
        ServerMetric::text("name", |_| "a\r\nb".to_owned()).exported("x_name", "Never shown"),
        ServerMetric::unlisted(|_| 1.0).exported("x_up", "Whether it is up"),
    ];

    #[test]
    fn one_row_is_a_line_of_info_and_a_sample_for_prometheus() {
        let server = Server { keys: 5 };
        let mut lines = InfoWriter::default();
        let mut exposition = Exposition::default();
        for metric in &TABLE {
            metric.write_line(&server, 1, &mut lines);
            metric.write_sample(&server, 1, &mut exposition);
        }
        assert_eq!(
            lines.as_str(),
            "keys:4\r\nlock_us:5\r\nbelow:-2\r\nratio:1.67\r\nname:a  b\r\n"
        );
        let family = |name: &str, help: &str, kind: &str, value: &str| {
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        };
        assert_eq!(
            exposition.into_text(),
            family("x_keys_total", "Keys", "counter", "4")
                + &family("x_lock_seconds", "Lock", "gauge", "0.000005")
                + &family("x_up", "Whether it is up", "gauge", "1")
        );
    }

    #[test]
    fn only_counters_can_be_reset() {
        let counted: Vec<_> =
            TABLE.iter().filter_map(|metric| metric.counted(&Server { keys: 5 })).collect();
        assert_eq!(counted, [5]);
    }
}
