//! Logs: one line per event on stderr, in UTC.

use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::error::{CliError, CliResult};
use crate::output::Style;

/// Starts logging; `filter` is a level, or a list as in RUST_LOG. The default is `info`.
///
/// # Errors
/// When `filter` is not valid.
pub(crate) fn start(filter: Option<&str>) -> CliResult {
    let filter = filter.unwrap_or("info");
    let wrong = |reason: &dyn std::fmt::Display| {
        CliError::Usage(format!(
            "--log-level (or RUST_LOG) {filter}: {reason}; try error, warn, info, debug or trace"
        ))
    };
    if !names_a_level(filter) {
        return Err(wrong(&"no such level"));
    }
    // The HTTP client for etcd and Kubernetes logs the bytes of its requests, with password and token.
    let filter = filter.replace(' ', "");
    let parts = filter.split(',').filter(|part| !part.starts_with("ureq"));
    let filter = parts.chain(["ureq=off"]).collect::<Vec<_>>().join(",");
    let filter: Targets = filter.parse().map_err(|error| wrong(&error))?;
    let lines = tracing_subscriber::fmt::layer()
        .compact()
        .with_target(false)
        // Lines that cannot be written are lost: reporting that would panic when stderr is closed.
        .log_internal_errors(false)
        .with_ansi(Style::of_stderr().has_colours())
        .with_writer(std::io::stderr);
    tracing_subscriber::registry().with(lines).with(filter).init();
    Ok(())
}

/// Whether a part of the filter is a level, ends with one, or names a module of this program. Any other word would be
/// taken for a module, and disable all logs.
fn names_a_level(filter: &str) -> bool {
    filter.split(',').map(str::trim).any(|part| {
        let level = part.rsplit_once('=').map_or(part, |(_, level)| level);
        level.parse::<LevelFilter>().is_ok() || (level == part && part.starts_with("annulet"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_without_any_level_is_a_typing_mistake() {
        for good in ["info", "WARN", "off", "annulet_net=debug", "h2,info", "annulet_net", "3"] {
            assert!(names_a_level(good), "{good}");
        }
        for wrong in ["foo", "inf", "annulet_net=debgu", "verbose,loud"] {
            assert!(!names_a_level(wrong), "{wrong}");
        }
    }
}
