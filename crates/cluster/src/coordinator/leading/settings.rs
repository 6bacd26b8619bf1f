//! Changes the settings of the whole cluster.

use std::collections::BTreeMap;

use crate::coordinator::api::AdminError;
use crate::coordinator::state::Leader;
use crate::settings::{DEFAULT, SENTINEL_CLIENTS, is_sensitive};

/// Checks, stores and publishes new values of settings.
pub(crate) fn change_settings(
    leader: &mut Leader<'_>,
    settings: BTreeMap<String, String>,
) -> Result<(), AdminError> {
    let text: Vec<_> = settings
        .iter()
        .map(|(name, value)| match is_sensitive(name) {
            true => name.clone(),
            false => format!("{name} = {value:?}"),
        })
        .collect();
    let before = leader.cluster.policy();
    settings.iter().try_for_each(|(name, value)| before.with(name, value).map(drop))?;
    let affects_protection =
        settings.keys().any(|name| name.ends_with("maxmemory-policy") || name == "replicas");
    leader.cluster.settings.set(settings, leader.cluster.version + 1)?;
    if affects_protection {
        leader.cluster.protect_all();
    }
    leader.cluster.publish_settings();
    // Each new address of a client changes that setting, which is no news to an operator.
    if text != [SENTINEL_CLIENTS] {
        leader.cluster.log_info(format!("cluster settings changed: {}", text.join(", ")));
    }
    Ok(())
}

/// Undoes each CONFIG SET from before the start of this process, if the setting is explicit in the NameNode's options.
pub(crate) fn restore_explicit_settings(leader: &mut Leader<'_>) {
    let is_outdated = |name: &&String| {
        leader.cluster.settings.get(name).is_some_and(|value| value != DEFAULT)
            && !leader.cluster.settings.is_set_after(name, leader.cluster.options.start_version)
    };
    let outdated = leader.cluster.options.explicit_settings.iter().filter(is_outdated);
    let undone: BTreeMap<_, _> = outdated.map(|name| (name.clone(), DEFAULT.to_owned())).collect();
    if !undone.is_empty() {
        // This fails only if the settings are at their size limit. The stored values then stay.
        let _ = change_settings(leader, undone);
    }
}
