//! Shows progress on stderr: as a bar on a terminal, else as occasional lines.

use std::io::Write;

use annulet_net::clock;
use indicatif::{ProgressBar, ProgressStyle};

use super::style::Style;

/// The least time between two lines.
const LINE_INTERVAL_MS: u64 = 1000;
/// The bar, the percentage, and the text as far as it fits.
const TEMPLATE_BLOCKS: &str = "{bar:30} {percent:>3} %  {wide_msg}";
const TEMPLATE_ASCII: &str = "[{bar:30}] {percent:>3} %  {wide_msg}";

/// Shows the progress of long work. Results go to stdout instead.
pub(crate) enum ProgressReporter {
    /// Redrawn in place; removed when it is dropped.
    Bar(ProgressBar),
    /// For logs of other programs.
    Lines(LineThrottle),
}

impl ProgressReporter {
    /// Creates a bar if stderr is a terminal.
    pub(crate) fn new() -> Self {
        let style = Style::of_stderr();
        if !style.is_terminal() {
            return Self::Lines(LineThrottle::default());
        }
        let (template, cells) = match style.has_blocks() {
            true => (TEMPLATE_BLOCKS, "█▉▊▋▌▍▎▏░"),
            false => (TEMPLATE_ASCII, "##."),
        };
        // It draws on stderr, and only if that is a terminal.
        let bar = ProgressBar::new(1);
        if let Ok(style) = ProgressStyle::with_template(template) {
            bar.set_style(style.progress_chars(cells));
        }
        Self::Bar(bar)
    }

    /// Prints a line that stays, above the bar.
    pub(crate) fn print(&self, line: &str) {
        // stderr may be closed.
        let print = || _ = writeln!(std::io::stderr(), "{line}");
        match self {
            Self::Bar(bar) => bar.suspend(print),
            Self::Lines(_) => print(),
        }
    }

    /// Shows that `done` of `total` is done, with a text.
    pub(crate) fn show(&mut self, done: u64, total: u64, text: &str) {
        match self {
            Self::Bar(bar) => {
                bar.set_length(total.max(1));
                bar.set_position(done.min(total));
                bar.set_message(text.to_owned());
            }
            Self::Lines(lines) => {
                if lines.is_due(clock::boot_millis(), text) {
                    // stderr may be closed.
                    let _ = writeln!(std::io::stderr(), "{text}");
                }
            }
        }
    }
}

/// Selects the texts that are printed as lines.
#[derive(Debug, Default)]
pub(crate) struct LineThrottle {
    last: Option<(u64, String)>,
}

impl LineThrottle {
    /// Whether `text` is to be printed: it is the first one, or differs from the last one and enough time has passed.
    fn is_due(&mut self, now_ms: u64, text: &str) -> bool {
        if let Some((told_ms, told)) = &self.last
            && (told == text || now_ms < told_ms + LINE_INTERVAL_MS)
        {
            return false;
        }
        self.last = Some((now_ms, text.to_owned()));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_said_once_and_not_too_soon_after_another() {
        let mut lines = LineThrottle::default();
        assert!(lines.is_due(5000, "9 slots left"));
        assert!(!lines.is_due(5999, "8 slots left"));
        assert!(!lines.is_due(9000, "9 slots left"), "it has been said");
        assert!(lines.is_due(9000, "7 slots left"));
        assert!(!lines.is_due(9999, "6 slots left"));
    }

    #[test]
    fn the_templates_are_sound() {
        for template in [TEMPLATE_BLOCKS, TEMPLATE_ASCII] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}
