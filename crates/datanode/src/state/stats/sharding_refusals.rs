//! Records the commands that were refused because their database is sharded, for the log, the metrics and `annulet status`
//! (docs/decisions/0091).

use std::sync::atomic::AtomicU64;

use annulet_cluster::message::ShardingRefusal;
use annulet_commands::Session;
use annulet_store::DATABASES;
use parking_lot::Mutex;

use super::errors::RECENT_S;

/// The name of a client and that of its library are cut to this many bytes.
const NAME_BYTES_MAX: usize = 48;

#[derive(Debug)]
struct RefusalRecord {
    at_ms: u64,
    refusal: ShardingRefusal,
}

impl RefusalRecord {
    /// Returns the age in seconds, if the refusal is recent.
    fn recent_age(&self, now_ms: u64) -> Option<u64> {
        Some(now_ms.saturating_sub(self.at_ms) / 1000).filter(|age| *age < RECENT_S)
    }
}

/// The latest refusal of each database. Times are boot milliseconds.
#[derive(Debug, Default)]
pub(crate) struct ShardingRefusals {
    latest: Mutex<[Option<RefusalRecord>; DATABASES as usize]>,
    /// The number of requests with a refused command since the start.
    pub(crate) total: AtomicU64,
}

impl ShardingRefusals {
    /// Records a refused command, and logs it unless its database has a recent refusal. `session` is `None` if the client has
    /// disconnected.
    pub(crate) fn add(&self, db: u8, command: String, session: Option<&Session>, now_ms: u64) {
        let client = session.map_or_else(|| "disconnected".to_owned(), describe_client);
        let mut latest = self.latest.lock();
        let Some(record) = latest.get_mut(usize::from(db)) else { return };
        super::add(&self.total, 1);
        let previous = record.take().filter(|it| it.recent_age(now_ms).is_some());
        let count = previous.map_or(0, |it| it.refusal.count) + 1;
        let refusal = ShardingRefusal { db, command, client, count, seconds_ago: 0 };
        let first = (count == 1).then(|| refusal.clone());
        *record = Some(RefusalRecord { at_ms: now_ms, refusal });
        drop(latest);
        if let Some(refusal @ ShardingRefusal { command, client, .. }) = &first {
            tracing::warn!(
                "{command} was refused because database {db} is sharded (client {client}); {}",
                refusal.remedy()
            );
        }
    }

    /// Returns the refusals that are recent at `now_ms`.
    pub(crate) fn recent(&self, now_ms: u64) -> Vec<ShardingRefusal> {
        let aged = |it: &RefusalRecord| {
            Some(ShardingRefusal { seconds_ago: it.recent_age(now_ms)?, ..it.refusal.clone() })
        };
        self.latest.lock().iter().flatten().filter_map(aged).collect()
    }

    /// Forgets the latest refusals.
    pub(super) fn reset(&self) {
        self.latest.lock().fill_with(|| None);
    }
}

fn describe_client(session: &Session) -> String {
    let mut text = session.remote.to_string();
    for (field, name) in [("name", &session.name), ("lib-name", &session.lib_name)] {
        if !name.is_empty() {
            let (shown, rest) = name.split_at(name.len().min(NAME_BYTES_MAX));
            let ellipsis = if rest.is_empty() { "" } else { "..." };
            text += &format!(" {field}={}{ellipsis}", shown.escape_ascii());
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_counts_its_refusals_until_ten_minutes_pass_without_one() {
        let refusals = ShardingRefusals::default();
        let recent = |now_ms| {
            Vec::from_iter(
                refusals.recent(now_ms).iter().map(|it| (it.db, it.count, it.seconds_ago)),
            )
        };
        for (db, now_ms) in [(0, 0), (2, 0), (0, 5000), (DATABASES, 5000)] {
            refusals.add(db, "RENAME".to_owned(), None, now_ms);
        }
        assert_eq!(recent(7000), [(0, 2, 2), (2, 1, 7)]);
        refusals.add(0, "RENAME".to_owned(), None, 605_000);
        assert_eq!(recent(605_000), [(0, 1, 0)]);
    }

    #[test]
    fn the_names_of_a_client_are_escaped_and_cut() {
        let mut session = Session::new(1, "host:1".to_owned(), String::new(), 0);
        assert_eq!(describe_client(&session), "host:1");
        session.name = b"\x1b[2J\n"[..].into();
        session.lib_name = [b'x'; 1000].into();
        let expected = format!(r"host:1 name=\x1b[2J\n lib-name={}...", "x".repeat(NAME_BYTES_MAX));
        assert_eq!(describe_client(&session), expected);
    }
}
