//! CONFIG GET pattern [pattern ...]
//!
//! Names and values of the settings that match a pattern; case does not matter, and `_` may stand for `-`.
//!
//! > CONFIG GET databases
//! 1) "databases"
//! 2) "16"
//! > CONFIG GET nosuch
//! (empty array)

use super::CONFIG_FLAGS;
use crate::api::prelude::*;
use crate::util::glob::Glob;

pub(crate) const SPEC: Spec = Spec {
    name: "config|get",
    summary: "Returns the settings that match a pattern.",
    since: "2.0.0",
    group: Group::Server,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: CONFIG_FLAGS,
    run: Run::Session(run),
    extras: &Extras::NONE,
};

/// Most patterns of a request: each is compared with every setting.
const PATTERNS_MAX: usize = 1024;

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() - 2 > PATTERNS_MAX {
        return Err(Error::Other(format!("ERR more than {PATTERNS_MAX} patterns at once")));
    }
    let patterns: Vec<_> =
        args.iter().skip(2).map(Glob::ignoring_case).collect::<Result<_, _>>()?;
    let wanted = |name: &str| patterns.iter().any(|pattern| pattern.matches(name.as_bytes()));
    // Clients look a setting up in the reply under the spelling that they asked for.
    let has_underscores = args.iter().any(|it| it.contains(&b'_') || it.contains(&b'['));
    let spelling = |name: &str| match wanted(name) {
        true => Some(name.to_owned()),
        false => has_underscores.then(|| name.replace('-', "_")).filter(|it| wanted(it)),
    };
    let own = cx.server.config(&|name| spelling(name).is_some());
    let mut found: Vec<_> =
        settings(&own).filter_map(|(name, value)| Some((spelling(name)?, value))).collect();
    found.sort_unstable();
    reply.map(found.len());
    for (name, value) in found {
        reply.bulk_field(&name, value);
    }
    Ok(())
}

/// Returns every setting and its value: those of annulet, then those that only Redis has.
pub(super) fn settings<'a>(
    own: &'a [(&'static str, String)],
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let fixed = FIXED.iter().filter(|(name, _)| own.iter().all(|(known, _)| known != name));
    own.iter().map(|(name, value)| (*name, value.as_str())).chain(fixed.copied())
}

/// Values of settings that only Redis has, for clients and tools that ask for them.
const FIXED: &[(&str, &str)] = &[
    ("appendonly", "no"),
    ("client-output-buffer-limit", "normal 0 0 0 slave 0 0 0 pubsub 0 0 0"),
    ("client-query-buffer-limit", "1073741824"),
    ("cluster-require-full-coverage", "yes"),
    ("databases", "16"),
    ("dbfilename", ""),
    ("latency-monitor-threshold", "0"),
    ("latency-tracking", "no"),
    ("latency-tracking-info-percentiles", "50 99 99.9"),
    ("lfu-decay-time", "1"),
    ("lfu-log-factor", "10"),
    ("maxmemory", "0"),
    ("maxmemory-policy", "noeviction"),
    ("maxmemory-samples", "5"),
    ("notify-keyspace-events", ""),
    ("proto-max-bulk-len", "536870912"),
    ("replica-read-only", "yes"),
    ("requirepass", ""),
    ("save", ""),
    ("slave-read-only", "yes"),
    ("slowlog-log-slower-than", "-1"),
    ("slowlog-max-len", "0"),
    ("tcp-keepalive", "300"),
    ("timeout", "0"),
    ("tls-port", "0"),
];
