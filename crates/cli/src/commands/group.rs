//! `annulet group add`, `remove` and `list`: the key groups of a running cluster.

use annulet_cluster::coordinator::{Overview, Status, describe_age};
use annulet_cluster::key_groups::{GroupRow, PatternSize};
use annulet_ring::KeyPattern;

use super::shard;
use crate::admin_client::AdminClient;
use crate::args::{AdminArgs, GroupCommand, GroupPatterns, ShardArgs};
use crate::error::{CliError, CliResult};
use crate::output::{Style, Table, count, print, size};
use crate::switch::Switch;

/// The pattern that stands for a whole database, also for its keys with hash tags.
const ALL_KEYS: &str = "*";

pub(crate) async fn run(command: GroupCommand) -> CliResult {
    match command {
        GroupCommand::Add(args) => change(args, true).await,
        GroupCommand::Remove(args) => change(args, false).await,
        GroupCommand::List(admin) => list(&admin).await,
    }
}

async fn change(
    GroupPatterns { db, patterns, yes, admin }: GroupPatterns,
    is_addition: bool,
) -> CliResult {
    if patterns == [ALL_KEYS] {
        return shard::run(
            &ShardArgs { db, flush: false, dry_run: false, yes, admin },
            !is_addition,
        )
        .await;
    }
    for pattern in &patterns {
        pattern
            .parse::<KeyPattern>()
            .map_err(|error| CliError::Usage(format!("{pattern:?}: {error}")))?;
    }
    let number = db.to_string();
    let command = ["GROUP", if is_addition { "ADD" } else { "REMOVE" }, &number];
    let command = Vec::from_iter(command.into_iter().chain(patterns.iter().map(String::as_str)));
    let keys = Switch::new(&admin, db, "\"annulet group list\" shows which patterns the group has")
        .run(&command)
        .await?;
    print(&match keys {
        _ if admin.json => serde_json::json!({ "db": db, "changed": keys.is_some(), "moved_keys": keys.unwrap_or(0) }).to_string(),
        None => format!("the group of database {db} has these patterns already"),
        Some(keys) => {
            let verb = if is_addition { "added to" } else { "removed from" };
            let patterns = count(patterns.len() as u64, "pattern");
            format!("{patterns} {verb} the group of database {db}; {} moved", count(keys, "key"))
        }
    })
}

async fn list(admin: &AdminArgs) -> CliResult {
    let Overview { status, .. } = AdminClient::connect(admin).await?.query(&["OVERVIEW"]).await?;
    print(&match admin.json {
        true => serde_json::json!({ "groups": status.groups, "refused": status.refused_patterns, "unsharded": status.databases }).to_string(),
        false => render(&status, Style::of_stdout()),
    })
}

fn render(status: &Status, style: Style) -> String {
    let origin = |row: &GroupRow| match row.learned_at_rate {
        Some(rate) => format!("learned from {}/s", count(rate, "transaction")),
        None => "added".to_owned(),
    };
    let measured =
        |row: &GroupRow, show: fn(PatternSize) -> String| row.size.map_or("?".to_owned(), show);
    let mut parts = vec![match status.groups.is_empty() {
        true => "no sharded database has a key group\n".to_owned(),
        false => Table::of(&status.groups)
            .right("DB", |it| it.db)
            .left("PATTERN", |it| &it.pattern)
            .left("NODE", |it| it.node.as_ref().map_or("-", |id| id.as_str()))
            .right("KEYS", |it| measured(it, |it| it.keys.to_string()))
            .right("MEMORY", |it| measured(it, |it| size(it.bytes)))
            .right("COMMANDS/S", |it| it.commands_per_second)
            .right("AGE", |it| describe_age(it.age_s))
            .left("ORIGIN", origin)
            .render(style),
    }];
    let unsharded = status.databases.iter().filter(|it| it.load.keys > 0);
    parts.push(String::from_iter(unsharded.map(|it| {
        format!(
            "database {} is unsharded, which is the pattern '{ALL_KEYS}': {} on {}\n",
            it.load.db,
            count(it.load.keys, "key"),
            it.node
        )
    })));
    if !status.refused_patterns.is_empty() {
        let table = Table::of(&status.refused_patterns)
            .right("DB", |it| it.db)
            .left("NOT GROUPED", |it| &it.pattern);
        parts.push(table.left("REASON", |it| &it.reason).render(style));
    }
    parts.retain(|it| !it.is_empty());
    parts.join("\n")
}
