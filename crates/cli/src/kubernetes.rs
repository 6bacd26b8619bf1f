//! Asks the Kubernetes API whether this pod is being removed by a scale-down, or will return
//! (docs/internals/configuration.md#the-helm-chart).

use std::time::Duration;

use annulet_namenode::kubernetes::{
    KubernetesApi, KubernetesClient, ObjectDetail, ObjectKind, ObjectRef,
};
use serde_json::Value;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
const ATTEMPTS_MAX: u32 = 5;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A pod of a StatefulSet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StatefulSetPod {
    stateful_set: String,
    ordinal: u64,
}

impl StatefulSetPod {
    /// Parses a pod's name, as in `cache-datanode-2`.
    pub(crate) fn parse(name: &str) -> Result<Self, String> {
        match name.rsplit_once('-').map(|(stateful_set, ordinal)| (stateful_set, ordinal.parse())) {
            Some((stateful_set, Ok(ordinal))) if !stateful_set.is_empty() => {
                Ok(Self { stateful_set: stateful_set.to_owned(), ordinal })
            }
            _ => Err("expected STATEFULSET-ORDINAL, as in cache-datanode-2".to_owned()),
        }
    }

    /// Returns whether the StatefulSet goes on without this pod. Takes 20 s at most.
    ///
    /// # Errors
    /// When the API does not answer, or refuses the pod's service account.
    pub(crate) async fn is_scaled_down(&self) -> Result<bool, String> {
        let mut attempts = 1;
        loop {
            let name = self.stateful_set.clone();
            let fetched = tokio::task::spawn_blocking(move || fetch_stateful_set(name)).await;
            match fetched.map_err(|error| error.to_string()).flatten() {
                Ok(stateful_set) => return Ok(stateful_set.is_some_and(|it| self.is_outside(&it))),
                Err(error) if attempts == ATTEMPTS_MAX => return Err(error),
                Err(_) => attempts += 1,
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns whether the StatefulSet wants some pods, but not this one. With no pod left, the keys could go nowhere.
    fn is_outside(&self, stateful_set: &Value) -> bool {
        let spec = &stateful_set["spec"];
        let first = spec["ordinals"]["start"].as_u64().unwrap_or(0);
        let wanted = first..first.saturating_add(spec["replicas"].as_u64().unwrap_or(0));
        stateful_set["metadata"]["deletionTimestamp"].is_null()
            && !wanted.is_empty()
            && !wanted.contains(&self.ordinal)
    }
}

/// Returns the StatefulSet of this name in the pod's namespace; `None` if it was deleted. Blocks.
fn fetch_stateful_set(name: String) -> Result<Option<Value>, String> {
    let client = KubernetesClient::in_pod(REQUEST_TIMEOUT).map_err(|error| error.to_string())?;
    let object = ObjectRef { kind: ObjectKind::StatefulSet, name };
    let found = client.get(&object, ObjectDetail::Full).map_err(|error| error.to_string())?;
    Ok(found.map(|it| it.json))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_pod_is_scaled_down_only_if_other_pods_stay() {
        let pod = StatefulSetPod::parse("cache-datanode-3").expect("a pod's name");
        assert_eq!(pod.stateful_set, "cache-datanode");
        for (stateful_set, expected) in [
            (json!({"spec": {"replicas": 4}}), false),
            (json!({"spec": {"replicas": 3}}), true),
            (json!({"spec": {"replicas": 0}}), false),
            (json!({"spec": {"replicas": 3, "ordinals": {"start": 1}}}), false),
            (json!({"spec": {"replicas": 9, "ordinals": {"start": 4}}}), true),
            (json!({"spec": {"replicas": 3}, "metadata": {"deletionTimestamp": "2026"}}), false),
        ] {
            assert_eq!(pod.is_outside(&stateful_set), expected, "{stateful_set}");
        }
    }

    #[test]
    fn a_name_without_an_ordinal_is_refused() {
        for name in ["cache", "cache-7d9f-x2k", "-1"] {
            assert!(StatefulSetPod::parse(name).is_err(), "{name}");
        }
    }
}
