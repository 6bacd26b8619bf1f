//! The text of `INFO` and `CLUSTER INFO` under construction.

use std::fmt::{Display, Write};

/// Headings and `name:value` lines, each ended by CR LF.
#[derive(Debug, Default)]
pub struct InfoWriter {
    text: String,
}

impl InfoWriter {
    /// Begins a section. An empty line separates it from the one before.
    pub fn heading(&mut self, name: &str) {
        if !self.text.is_empty() {
            self.text.push_str("\r\n");
        }
        // Writing to memory does not fail.
        let _ = write!(self.text, "# {name}\r\n");
    }

    /// Adds a line. A line end within the value becomes a space.
    pub fn line(&mut self, name: &str, value: impl Display) {
        self.text.push_str(name);
        self.text.push(':');
        let start = self.text.len();
        let _ = write!(self.text, "{value}");
        if self.text.as_bytes()[start..].iter().any(|byte| matches!(byte, b'\r' | b'\n')) {
            let clean = self.text[start..].replace(['\r', '\n'], " ");
            self.text.replace_range(start.., &clean);
        }
        self.text.push_str("\r\n");
    }

    /// Adds several lines with one value.
    pub fn same(&mut self, names: &[&str], value: impl Display + Copy) {
        names.iter().for_each(|name| self.line(name, value));
    }

    /// Returns the text so far.
    pub fn as_str(&self) -> &str {
        &self.text
    }
}
