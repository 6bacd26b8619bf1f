//! The entries that XADD and XTRIM remove from the start of a stream.

use super::{StreamId, StreamView};

/// The limit to which a stream is trimmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamTrim {
    /// At most this many entries remain (MAXLEN).
    Length(u64),
    /// Entries from this id on remain (MINID).
    From(StreamId),
}

impl StreamView<'_> {
    /// Returns the last entry to remove to reach the limit, `None` if none exceeds it.
    pub fn last_to_trim(self, remains: StreamTrim) -> Option<StreamId> {
        match remains {
            StreamTrim::Length(length) => {
                let position = self.len().checked_sub(length)?.checked_sub(1)? as usize;
                let page = self.entries.page_at(position)?;
                page.entries().nth(position - page.start).map(|entry| entry.id)
            }
            StreamTrim::From(id) => {
                let first = self.first_entry()?.id;
                id.previous().filter(|last| *last >= first)
            }
        }
    }

    /// Returns about how many entries are before this one: at most a page fewer.
    pub fn about_before(self, id: StreamId) -> usize {
        self.entries.page_of(id).start
    }

    /// Returns the last entry to remove if entries are removed in multiples of `step`, or all at once; at most `limit` entries
    /// unless it is 0.
    pub fn last_to_trim_by_steps(
        self,
        remains: StreamTrim,
        limit: u64,
        step: u64,
    ) -> Option<StreamId> {
        let excess = match remains {
            StreamTrim::Length(length) => self.len().saturating_sub(length),
            StreamTrim::From(id) => {
                let page = self.entries.page_of(id);
                (page.start + page.entries().take_while(|entry| entry.id < id).count()) as u64
            }
        };
        let allowed = if limit == 0 { excess } else { excess.min(limit) };
        let removed =
            if allowed == self.len() { allowed } else { allowed - allowed.checked_rem(step)? };
        self.last_to_trim(StreamTrim::Length(self.len() - removed))
    }

    /// Returns the last entry to remove if only whole pages are removed (`~`), at most `limit` entries unless it is 0.
    pub fn last_to_trim_by_pages(self, remains: StreamTrim, limit: u64) -> Option<StreamId> {
        let mut last_to_trim = None;
        for page in self.entries.pages() {
            let removed = page.end as u64;
            if limit > 0 && removed > limit {
                break;
            }
            // The length is checked first, because finding a page's last entry decodes the whole page.
            if matches!(remains, StreamTrim::Length(length) if self.len() - removed < length) {
                break;
            }
            let Some(last) = page.entries().last().map(|entry| entry.id) else { break };
            if matches!(remains, StreamTrim::From(id) if last >= id) {
                break;
            }
            last_to_trim = Some(last);
        }
        last_to_trim
    }
}
