//! MEMORY STATS
//!
//! How the memory of this node is used, field by field, under Redis's names. What annulet does not have, such as a replication
//! backlog, takes 0 bytes.
//!
//! > MEMORY STATS now
//! (error) ERR wrong number of arguments for 'memory|stats' command

use crate::api::prelude::*;

pub(crate) const SPEC: Spec = Spec {
    name: "memory|stats",
    summary: "Returns how the memory of this node is used.",
    since: "4.0.0",
    group: Group::Server,
    arity: Arity::Exactly(2),
    keys: Keys::None,
    flags: Flags::NONE,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

/// The value of one field.
enum StatValue {
    Bytes(i64),
    Ratio(f64),
    /// The tables of one database. They are counted with the entries that they hold, in `dataset.bytes`.
    Tables,
}

fn run(cx: &mut SessionContext<'_>, _args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let info = cx.server.info(&|heading, _| heading == "Memory" || heading == "Keyspace");
    let fields = fields(&info);
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        match value {
            StatValue::Bytes(bytes) => reply.integer(bytes),
            StatValue::Ratio(ratio) => reply.double(ratio),
            StatValue::Tables => {
                reply.map(2);
                for part in ["overhead.hashtable.main", "overhead.hashtable.expires"] {
                    reply.integer_field(part, 0);
                }
            }
        }
    }
    Ok(())
}

/// Returns the fields in Redis's order, worked out from the sections `Memory` and `Keyspace` of INFO.
fn fields(info: &str) -> Vec<(String, StatValue)> {
    let lines = || info.lines().filter_map(|line| line.split_once(':'));
    let number = |name| super::info_number(info, name);
    let databases = || lines().filter(|(name, _)| name.starts_with("db"));
    let keys_of = |(_, counts): (&str, &str)| {
        let keys = counts.split(',').find_map(|count| count.strip_prefix("keys="));
        keys.and_then(|keys| keys.parse::<i64>().ok()).unwrap_or(0)
    };
    let used = number("used_memory");
    let dataset = number("used_memory_dataset");
    let active = number("allocator_active");
    let held = number("allocator_resident");
    let resident = number("used_memory_rss");
    let peak = number("used_memory_peak").max(used);
    let keys = databases().map(keys_of).sum::<i64>();
    let ratio = |part: i64, whole: i64| StatValue::Ratio(part as f64 / whole.max(1) as f64);
    let percent =
        |part: i64, whole: i64| StatValue::Ratio(100.0 * part as f64 / whole.max(1) as f64);
    let first = [
        ("peak.allocated", StatValue::Bytes(peak)),
        ("total.allocated", StatValue::Bytes(used)),
        ("startup.allocated", StatValue::Bytes(0)),
        ("replication.backlog", StatValue::Bytes(0)),
        ("clients.slaves", StatValue::Bytes(0)),
        ("clients.normal", StatValue::Bytes(number("mem_clients_normal"))),
        ("cluster.links", StatValue::Bytes(0)),
        ("aof.buffer", StatValue::Bytes(0)),
        ("lua.caches", StatValue::Bytes(0)),
        ("functions.caches", StatValue::Bytes(0)),
    ];
    let tables = databases().map(|(name, _)| (name.replacen("db", "db.", 1), StatValue::Tables));
    let rest = [
        ("overhead.total", StatValue::Bytes(used - dataset)),
        ("keys.count", StatValue::Bytes(keys)),
        ("keys.bytes-per-key", StatValue::Bytes(dataset / keys.max(1))),
        ("dataset.bytes", StatValue::Bytes(dataset)),
        ("dataset.percentage", percent(dataset, used)),
        ("peak.percentage", percent(used, peak)),
        ("allocator.allocated", StatValue::Bytes(used)),
        ("allocator.active", StatValue::Bytes(active)),
        ("allocator.resident", StatValue::Bytes(held)),
        ("allocator-fragmentation.ratio", ratio(active, used)),
        ("allocator-fragmentation.bytes", StatValue::Bytes(active - used)),
        ("allocator-rss.ratio", ratio(held, active)),
        ("allocator-rss.bytes", StatValue::Bytes(held - active)),
        ("rss-overhead.ratio", ratio(resident, held)),
        ("rss-overhead.bytes", StatValue::Bytes(resident - held)),
        ("fragmentation", ratio(resident, used)),
        ("fragmentation.bytes", StatValue::Bytes(resident - used)),
    ];
    let named = |(name, value): (&str, StatValue)| (name.to_owned(), value);
    first.into_iter().map(named).chain(tables).chain(rest.into_iter().map(named)).collect()
}
