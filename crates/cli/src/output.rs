//! Output for people: lines on stdout, aligned tables, bars, sizes and times.

mod progress;
mod style;
mod table;

use std::io::{IsTerminal, Write};

pub(crate) use annulet_cluster::coordinator::count;
pub(crate) use progress::ProgressReporter;
pub(crate) use style::{Colour, Style};
pub(crate) use table::{Cell, Table};

use crate::error::{CliError, CliResult};

/// Prints `text` and a line end to stdout at once.
///
/// # Errors
/// [`CliError::OutputClosed`] when stdout is closed (`annulet watch | head`).
pub(crate) fn print(text: &str) -> CliResult {
    let mut stdout = std::io::stdout().lock();
    writeln!(stdout, "{}", text.trim_end_matches('\n'))
        .and_then(|()| stdout.flush())
        .map_err(|_| CliError::OutputClosed)
}

/// Prints `text` like [`print()`], and ignores errors: a server continues when stdout is closed.
pub(crate) fn announce(text: &str) {
    let _ = print(text);
}

/// Asks a question, and returns the answer in lower case. Returns `None` without a terminal, or if the input has ended.
pub(crate) fn ask(question: &str) -> Option<String> {
    if !std::io::stdin().is_terminal() {
        return None;
    }
    let _ = write!(std::io::stderr(), "{question} ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).ok().filter(|length| *length > 0)?;
    Some(answer.trim().to_lowercase())
}

/// Asks whether to go on despite the warnings. Fails unless the user agrees.
pub(crate) fn confirm() -> CliResult {
    match ask("Go on? [y/N]").as_deref() {
        Some("y" | "yes") => Ok(()),
        _ => Err(CliError::Failed("nothing was changed; add --yes to accept the warnings".into())),
    }
}

/// Formats a share of `whole` as `33.3 %`. Only the whole is `100.0 %`.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    let percent = part as f64 * 100.0 / whole as f64;
    match whole {
        0 => "-".to_owned(),
        _ => format!("{:.1} %", if part < whole { percent.min(99.9) } else { percent }),
    }
}

/// Formats bytes with three digits at most, in units of 1024.
pub(crate) fn size(bytes: u64) -> String {
    let mut value = bytes as f64;
    let mut units = ["B", "KiB", "MiB", "GiB", "TiB"].iter();
    let mut unit = units.next().unwrap_or(&"B");
    while value >= 999.5 {
        let Some(larger) = units.next() else { break };
        (value, unit) = (value / 1024.0, larger);
    }
    if *unit == "B" || value >= 99.95 {
        format!("{value:.0} {unit}")
    } else {
        format!("{value:.1} {unit}")
    }
}

/// Formats memory in use, with its limit if there is one: `1.2 GiB of 2.0 GiB`.
pub(crate) fn used_of(bytes: u64, bytes_max: u64) -> String {
    match bytes_max {
        0 => size(bytes),
        max => format!("{} of {}", size(bytes), size(max)),
    }
}

/// Formats the time of day in UTC, to the millisecond.
pub(crate) fn time_of_day(unix_millis: u64) -> String {
    let seconds = unix_millis / 1000 % 86_400;
    let millis = unix_millis % 1000;
    format!("{:02}:{:02}:{:02}.{millis:03}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Formats database numbers as `0,3,6`, and none as `-`.
pub(crate) fn number_list(numbers: impl Iterator<Item = u8>) -> String {
    let numbers: Vec<String> = numbers.map(|number| number.to_string()).collect();
    if numbers.is_empty() { "-".to_owned() } else { numbers.join(",") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_is_a_hundred_percent() {
        assert_eq!([1, 4095, 4096].map(|it| percent(it, 4096)), ["0.0 %", "99.9 %", "100.0 %"]);
    }

    #[test]
    fn sizes_keep_to_three_digits() {
        let sizes = [
            (0, "0 B"),
            (999, "999 B"),
            (1000, "1.0 KiB"),
            (1536, "1.5 KiB"),
            (150 << 20, "150 MiB"),
            (1 << 40, "1.0 TiB"),
        ];
        for (bytes, text) in sizes {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn memory_is_shown_with_its_limit() {
        assert_eq!(used_of(1536, 1 << 30), "1.5 KiB of 1.0 GiB");
        assert_eq!(used_of(1536, 0), "1.5 KiB");
    }

    #[test]
    fn shares_are_of_the_whole() {
        assert_eq!(percent(5461, 16384), "33.3 %");
        assert_eq!(percent(0, 0), "-");
    }

    #[test]
    fn the_time_of_day_is_utc() {
        assert_eq!(time_of_day(1_700_000_000_123), "22:13:20.123");
    }
}
