//! Answers `ACTIVITY`, the query with which the dashboard gets the cache hits, hot slots and slow commands of this node.

use annulet_cluster::activity::{Activity, SlowCommand};
use annulet_commands::SlowLogEntry;
use annulet_net::clock;
use annulet_resp::{OwnedArgs, Reply, Version};
use bytes::BytesMut;

use crate::node::Node;

/// The activity report for the dashboard lists at most this many slow commands.
const SLOW_COMMANDS_MAX: usize = 8;

/// Appends the answer to the dashboard's `ACTIVITY` query: a JSON document with this node's cache hits, hot slots and slow commands.
/// It locks no slot, so a slow command cannot delay the answer.
pub(crate) fn answer_activity(node: &Node, out: &mut BytesMut) {
    let stats = &node.stats;
    let tally = node.stats.tally();
    let activity = Activity {
        commands: stats.commands(),
        client_commands: tally.commands,
        hits: tally.hits,
        misses: tally.misses,
        hot_slots: stats.hot_slots.hottest(clock::monotonic_nanos()),
        slow_commands: stats
            .slow_log
            .latest(SLOW_COMMANDS_MAX)
            .iter()
            .map(without_values)
            .collect(),
    };
    Reply::new(out, Version::Resp2).bulk(&activity.to_json());
}

fn without_values(entry: &SlowLogEntry) -> SlowCommand {
    let request = OwnedArgs::from_iter(&entry.args);
    let args = request.as_args();
    let spec = annulet_commands::resolve(args).ok();
    let key = spec.and_then(|spec| args.get(spec.keys.first(args)?));
    SlowCommand {
        at_seconds: entry.at_seconds,
        micros: entry.micros,
        name: spec.map_or_else(|| String::from_utf8_lossy(args.name()).into(), |it| it.name.into()),
        key: String::from_utf8_lossy(key.unwrap_or_default()).into(),
    }
}
