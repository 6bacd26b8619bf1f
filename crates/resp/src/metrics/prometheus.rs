//! Prometheus's text format, version 0.0.4.

use std::fmt::Write;

/// The type of a metric in Prometheus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only rises, or starts again from zero.
    Counter,
    /// Rises and falls.
    Gauge,
    /// Quantiles, a sum and a count.
    Summary,
    /// Buckets, a sum and a count.
    Histogram,
    /// A counter whose name does not follow the rules of Prometheus.
    Untyped,
}

/// The text of `GET /metrics` under construction.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
}

impl Exposition {
    /// Begins a metric; its samples follow. `help` is one line.
    pub fn family(&mut self, name: &str, kind: Kind, help: &str) {
        let kind = match kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Summary => "summary",
            Kind::Histogram => "histogram",
            Kind::Untyped => "untyped",
        };
        // Writing to memory does not fail.
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    /// Adds one sample. Names are letters, digits and `_`; values of labels may be anything.
    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: f64) {
        self.text.push_str(name);
        for (index, (label, text)) in labels.iter().enumerate() {
            let _ = write!(self.text, "{}{label}=\"", if index == 0 { '{' } else { ',' });
            for character in text.chars() {
                match character {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    other => self.text.push(other),
                }
            }
            self.text.push('"');
        }
        let _ = writeln!(self.text, "{} {value}", if labels.is_empty() { "" } else { "}" });
    }

    /// Returns the whole text.
    pub fn into_text(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_numbers_are_written_in_full() {
        let mut exposition = Exposition::default();
        exposition.sample("m", &[("a", "x\"\\\n"), ("b", "é")], 1e15);
        exposition.sample("m", &[], 0.25);
        assert_eq!(
            exposition.into_text(),
            "m{a=\"x\\\"\\\\\\n\",b=\"é\"} 1000000000000000\nm 0.25\n"
        );
    }
}
