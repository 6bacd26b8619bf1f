//! Prints the events of a run: one line each, with virtual time and host.

use std::fmt;

use annulet_net::sim;
use tracing::Subscriber;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

struct VirtualTimeFormat;

impl FormatTime for VirtualTimeFormat {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        let micros = sim::elapsed().as_micros();
        write!(w, "{:>4}.{:06}", micros / 1_000_000, micros % 1_000_000)
    }
}

/// Writes the events of a run to standard output, selected by `filter` ("info", "annulet_datanode=debug").
pub fn start(filter: &Targets) {
    subscriber(filter, std::io::stdout).init();
}

/// Returns a subscriber that formats the events that `filter` selects, and gives the lines to `writer`.
pub(crate) fn subscriber<W>(filter: &Targets, writer: W) -> impl Subscriber + use<W>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let lines = tracing_subscriber::fmt::layer()
        .with_timer(VirtualTimeFormat)
        .with_ansi(false)
        .with_writer(writer);
    let filter = filter.clone().with_target("turmoil", LevelFilter::WARN);
    tracing_subscriber::registry().with(lines).with(filter)
}
