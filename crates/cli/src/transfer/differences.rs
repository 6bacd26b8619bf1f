//! Lists the users and settings in which the source of an import differs from the cluster. An import copies neither.

use std::collections::{BTreeMap, BTreeSet};

use annulet_client::{Connection, Value};
use annulet_commands::{CommandTable, EventClasses, User, Users};
use annulet_datanode::Config;
use annulet_net::settings::SettingsTable;
use annulet_ring::printable;

use super::source::{SOURCE_TIMEOUT, Source};
use super::target::Target;
use crate::config::has_no_effect;
use crate::error::CliResult;

/// Settings whose values are not compared: they are secret, belong to one machine, or are compared in another way.
const NOT_COMPARED: [&str; 9] = [
    "aclfile",
    "fsync",
    "maxmemory-policy",
    "requirepass",
    "threads",
    "tls-auth-clients",
    "tls-ca-cert-file",
    "tls-cert-file",
    "tls-key-file",
];
/// Defaults of Redis that annulet does not share, and that a user should not copy.
const REDIS_DEFAULTS: [(&str, &str); 2] = [("maxmemory-clients", "0"), ("maxmemory-samples", "5")];

/// The reply to `CONFIG GET *`.
type ConfigValues = BTreeMap<String, String>;

/// Returns the text that lists the differences. It has no password and no hash of one.
/// A server that refuses CONFIG GET or ACL LIST is named in the text, because an import needs neither command.
///
/// # Errors
/// When the source cannot be reached.
pub(crate) async fn report(source: &Source, target: &mut Target) -> CliResult<String> {
    let stream = source.connect().await.map_err(|error| source.failed(&error))?;
    let mut connection = Connection::over(stream).with_call_timeout(SOURCE_TIMEOUT);
    let databases = target.databases.targets();
    let (sharded, unsharded): (Vec<_>, Vec<_>) =
        databases.into_iter().partition(|db| target.sharded.contains(*db));
    // CONFIG GET shows the `maxmemory-policy` of the selected database.
    target.select(sharded.first().copied().unwrap_or(0));
    let mut ask_both = async |words: &[&str]| {
        let ours = target.call_words(&Vec::from_iter(words.iter().map(|it| it.as_bytes()))).await;
        let ours = ours.map_err(|error| error.to_string())?;
        let theirs = connection.call(words).await;
        let theirs = theirs
            .map_err(|error| format!("`{}` fails at the source: {error}", words.join(" ")))?;
        Ok::<_, String>((strings(&theirs), strings(&ours)))
    };
    let mut lines = match ask_both(&["ACL", "LIST"]).await {
        Ok((theirs, ours)) => differing_users(&theirs, &ours),
        Err(reason) => vec![format!("The users were not compared, because {reason}")],
    };
    let policies = [("maxmemory-policy", &sharded), ("unsharded-maxmemory-policy", &unsharded)];
    let policies = Vec::from_iter(policies.iter().filter(|it| !it.1.is_empty()).map(|it| it.0));
    lines.extend(match ask_both(&["CONFIG", "GET", "*"]).await {
        Ok((theirs, ours)) => differing_settings(&pairs(&theirs), &pairs(&ours), &policies),
        Err(reason) => vec![format!("The settings were not compared, because {reason}")],
    });
    let scope = "This check covers one node, and cannot see renamed commands.";
    Ok(match lines.is_empty() {
        true => format!("The users and settings of the source match those of annulet. {scope}"),
        false => format!(
            "Users and settings are not imported. Check these before you switch over (docs/guides/import.md):\n  {}\n{scope}",
            lines.join("\n  ")
        ),
    })
}

fn strings(reply: &Value) -> Vec<String> {
    let elements = reply.as_elements().unwrap_or_default().iter();
    elements
        .map(|it| String::from_utf8_lossy(it.as_bytes().unwrap_or_default()).into_owned())
        .collect()
}

fn pairs(words: &[String]) -> ConfigValues {
    words.as_chunks().0.iter().map(|[name, value]| (name.clone(), value.clone())).collect()
}

/// Compares two replies to ACL LIST. The lines are parsed, because each version of Redis words the same rules differently.
fn differing_users(theirs: &[String], ours: &[String]) -> Vec<String> {
    fn name_of(line: &str) -> &[u8] {
        line.split(' ').nth(1).unwrap_or_default().as_bytes()
    }
    let parse = |line: &String| {
        Users::parse_file(&CommandTable, line.as_bytes()).ok()?.get(name_of(line)).cloned()
    };
    let passwords = |user: &User| {
        (user.is_passwordless(), BTreeSet::from_iter(user.password_hashes().to_vec()))
    };
    let rules = |line: String| {
        let words = line.split(' ').filter(|word| !word.starts_with('#') && *word != "nopass");
        words.collect::<Vec<_>>().join(" ")
    };
    let mut lines = Vec::new();
    for line in theirs {
        let mut add = |text: &str| lines.push(format!("user {}: {text}", printable(name_of(line))));
        let our_user = ours.iter().find(|other| name_of(other) == name_of(line)).and_then(parse);
        match (parse(line), our_user) {
            (None, _) => add("has rules that annulet does not support"),
            (Some(_), None) => add("is missing in annulet"),
            (Some(theirs), Some(ours)) => {
                if ours.needs_no_password() && !theirs.is_passwordless() {
                    add("needs a password at the source, but none in annulet");
                } else if passwords(&theirs) != passwords(&ours) {
                    add("has different passwords in annulet");
                }
                if rules(theirs.describe()) != rules(ours.describe()) {
                    add("has different permissions in annulet");
                }
            }
        }
    }
    let added = ours
        .iter()
        .map(|line| name_of(line))
        .filter(|name| theirs.iter().all(|line| name_of(line) != *name));
    lines.extend(added.map(|name| format!("user {}: exists only in annulet", printable(name))));
    lines
}

/// Compares two replies to CONFIG GET. `policies` names the eviction policies of the databases that are imported.
fn differing_settings(
    theirs: &ConfigValues,
    ours: &ConfigValues,
    policies: &[&str],
) -> Vec<String> {
    let mut lines = Vec::new();
    let mut compare = |name: &str, theirs: Option<String>, ours: Option<String>| {
        if let Some((theirs, ours)) = theirs.zip(ours).filter(|(theirs, ours)| theirs != ours) {
            lines.push(format!("{name}: {theirs:?} at the source, {ours:?} in annulet"));
        }
    };
    compare("persistence", persistence(theirs), persistence(ours));
    compare("TLS", tls(theirs), tls(ours));
    let policy = theirs.get("maxmemory-policy");
    for name in policies {
        compare(name, policy.cloned(), ours.get(*name).cloned());
    }
    for setting in Config::settings() {
        let name = setting.name();
        let Some(value) = setting.names.iter().find_map(|name| theirs.get(name)) else { continue };
        if NOT_COMPARED.contains(&name)
            || has_no_effect(name)
            || REDIS_DEFAULTS.contains(&(name, value))
        {
            continue;
        }
        // Servers print the letters of keyspace events in different orders.
        let classes = EventClasses::parse(value).filter(|_| name == "notify-keyspace-events");
        let label = if name == "maxmemory" { "maxmemory (of one node)" } else { name };
        compare(
            label,
            Some(classes.map_or(value.clone(), |it| it.to_string())),
            ours.get(name).cloned(),
        );
    }
    compare("databases", theirs.get("databases").cloned(), ours.get("databases").cloned());
    lines.extend(policy.and_then(|policy| policy_proposal(policy, ours, policies)));
    lines
}

/// Returns the command that sets these `policies` to the source's `policy`, if they differ and annulet has that policy.
fn policy_proposal(policy: &str, ours: &ConfigValues, policies: &[&str]) -> Option<String> {
    (Config::setting("maxmemory-policy")?.set)(&mut Config::default(), policy).ok()?;
    let differing = policies.iter().filter(|name| ours.get(**name).is_some_and(|it| it != policy));
    let values = String::from_iter(differing.map(|name| format!(" {name} {policy}")));
    (!values.is_empty())
        .then(|| format!("To evict keys as the source does, send annulet \"CONFIG SET{values}\"."))
}

fn persistence(values: &ConfigValues) -> Option<String> {
    Some(match values.get("appendonly")?.as_str() {
        "yes" => format!("log with fsync {}", values.get("appendfsync")?),
        _ if values.get("save")?.is_empty() => "off".to_owned(),
        _ => "snapshots".to_owned(),
    })
}

fn tls(values: &ConfigValues) -> Option<String> {
    Some(match values.get("tls-port").map_or("0", String::as_str) {
        "0" => "off".to_owned(),
        _ => format!("on, with tls-auth-clients {}", values.get("tls-auth-clients")?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_policy_of_the_source_is_proposed_where_it_differs_and_annulet_has_it() {
        let names = ["maxmemory-policy", "unsharded-maxmemory-policy"];
        let ours = pairs(&[names[0], "volatile-lru", names[1], "noeviction"].map(str::to_owned));
        let proposal = |policy: &str, imported: &[&str]| {
            let theirs = pairs(&[names[0], policy].map(str::to_owned));
            let lines = differing_settings(&theirs, &ours, imported);
            lines.iter().find_map(|it| Some(it.split_once("CONFIG SET ")?.1.replace("\".", "")))
        };
        assert_eq!(proposal("noeviction", &names).unwrap(), "maxmemory-policy noeviction");
        assert_eq!(
            proposal("allkeys-lfu", &names).unwrap(),
            "maxmemory-policy allkeys-lfu unsharded-maxmemory-policy allkeys-lfu"
        );
        assert_eq!(proposal("volatile-lru", &names[..1]), None);
        assert_eq!(proposal("newest-first", &names), None);
    }
}
