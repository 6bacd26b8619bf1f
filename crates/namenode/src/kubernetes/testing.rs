//! The Kubernetes API for tests. It is in memory, unless `ANNULET_TEST_KUBERNETES` names a directory with the files of a service
//! account and the file `address`. `scripts/checks/kubernetes store` runs the tests in that way, against a real API server.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};

use super::{KubernetesApi, KubernetesClient, KubernetesObject, ObjectDetail, ObjectRef};
use crate::RemoteError;
use crate::store::contract::faults::Faults;

/// The most data that a Secret holds, in bytes.
const SECRET_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
struct MemoryApi(Mutex<MemoryObjects>);

#[derive(Debug, Default)]
struct MemoryObjects {
    objects: BTreeMap<ObjectRef, KubernetesObject>,
    revision: u64,
}

impl MemoryObjects {
    fn put(&mut self, object: &ObjectRef, json: Value) -> KubernetesObject {
        self.revision += 1;
        let stored = KubernetesObject { version: self.revision.to_string(), json };
        self.objects.insert(object.clone(), stored.clone());
        stored
    }
}

impl KubernetesApi for MemoryApi {
    fn namespace(&self) -> &str {
        "memory"
    }

    fn get(
        &self,
        object: &ObjectRef,
        detail: ObjectDetail,
    ) -> Result<Option<KubernetesObject>, RemoteError> {
        let mut found = self.0.lock().unwrap().objects.get(object).cloned();
        if let (Some(found), ObjectDetail::Metadata) = (&mut found, detail) {
            found.json = json!({ "metadata": found.json["metadata"] });
        }
        Ok(found)
    }

    fn create_empty(
        &self,
        object: &ObjectRef,
        labels: Value,
    ) -> Result<KubernetesObject, RemoteError> {
        let mut memory = self.0.lock().unwrap();
        let found = memory.objects.get(object).cloned();
        Ok(found.unwrap_or_else(|| memory.put(object, json!({ "metadata": { "labels": labels } }))))
    }

    fn patch(
        &self,
        object: &ObjectRef,
        version: &str,
        patch: Value,
    ) -> Result<Option<String>, RemoteError> {
        let mut memory = self.0.lock().unwrap();
        let Some(old) = memory.objects.get(object).filter(|it| it.version == version) else {
            return Ok(None);
        };
        let mut json = old.json.clone();
        merge(&mut json, patch);
        // As in Kubernetes, a write that changes nothing keeps the version.
        if json == old.json {
            return Ok(Some(version.to_owned()));
        }
        let values = json["data"].as_object().into_iter().flat_map(|it| it.values());
        assert!(
            values.map(|it| it.as_str().unwrap().len() / 4 * 3).sum::<usize>() <= SECRET_BYTES_MAX
        );
        Ok(Some(memory.put(object, json).version))
    }
}

fn merge(target: &mut Value, patch: Value) {
    match patch {
        Value::Object(fields) => {
            fields.into_iter().for_each(|(key, it)| merge(&mut target[key], it))
        }
        other => *target = other,
    }
}

#[derive(Debug, Clone)]
enum Server {
    Memory(Arc<MemoryApi>),
    Real(Arc<KubernetesClient>),
}

/// One client's connection to the API, whose requests can be made to fail.
#[derive(Debug)]
pub(crate) struct TestApi {
    server: Server,
    pub(crate) faults: Faults,
    /// Whether all requests fail without having run.
    pub(crate) is_cut_off: AtomicBool,
    /// The object of each request that was meant to write.
    pub(crate) writes: Mutex<Vec<ObjectRef>>,
}

impl TestApi {
    pub(crate) fn new() -> Arc<Self> {
        Self::on(match std::env::var_os("ANNULET_TEST_KUBERNETES").map(PathBuf::from) {
            None => Server::Memory(Arc::default()),
            Some(directory) => {
                let address = std::fs::read_to_string(directory.join("address")).unwrap();
                let client = KubernetesClient::new(address, &directory, Duration::from_secs(60));
                Server::Real(Arc::new(client.unwrap()))
            }
        })
    }

    /// Returns the connection of another client to the same API.
    pub(crate) fn another(&self) -> Arc<Self> {
        Self::on(self.server.clone())
    }

    fn on(server: Server) -> Arc<Self> {
        Arc::new(Self {
            server,
            faults: Faults::default(),
            is_cut_off: false.into(),
            writes: Mutex::default(),
        })
    }

    /// Returns a name for a store that no other test uses.
    pub(crate) fn new_store_name() -> String {
        format!("test-{:016x}", annulet_net::random::u64())
    }

    pub(crate) fn delete(&self, object: &ObjectRef) {
        match &self.server {
            Server::Memory(api) => drop(api.0.lock().unwrap().objects.remove(object)),
            Server::Real(client) => {
                let mut kubectl = std::process::Command::new("kubectl");
                let name = format!("{:?}/{}", object.kind, object.name);
                let output = kubectl
                    .args(["-n", client.namespace(), "delete", "--ignore-not-found", &name])
                    .output()
                    .unwrap();
                assert!(output.status.success(), "{output:?}");
            }
        }
    }

    /// Patches an object whatever its version is, as an operator or a tool would. Creates it if it is missing.
    pub(crate) fn edit(&self, object: &ObjectRef, patch: &Value) {
        let api = self.api();
        let version = || match api.get(object, ObjectDetail::Metadata).unwrap() {
            Some(found) => found.version,
            None => api.create_empty(object, json!({})).unwrap().version,
        };
        while api.patch(object, &version(), patch.clone()).unwrap().is_none() {}
    }

    fn api(&self) -> Arc<dyn KubernetesApi> {
        match &self.server {
            Server::Memory(api) => Arc::clone(api) as _,
            Server::Real(client) => Arc::clone(client) as _,
        }
    }

    fn request<T>(
        &self,
        object: &ObjectRef,
        run: impl FnOnce(&dyn KubernetesApi, &ObjectRef) -> Result<T, RemoteError> + Send + 'static,
    ) -> Result<T, RemoteError> {
        if self.is_cut_off.load(Ordering::Relaxed) {
            return Err(RemoteError::Unavailable("cut off".to_owned()));
        }
        let api = self.api();
        let object = object.clone();
        self.faults.request(move || run(api.as_ref(), &object))
    }
}

impl KubernetesApi for TestApi {
    fn namespace(&self) -> &str {
        match &self.server {
            Server::Memory(api) => api.namespace(),
            Server::Real(client) => client.namespace(),
        }
    }

    fn get(
        &self,
        object: &ObjectRef,
        detail: ObjectDetail,
    ) -> Result<Option<KubernetesObject>, RemoteError> {
        self.request(object, move |api, object| api.get(object, detail))
    }

    fn create_empty(
        &self,
        object: &ObjectRef,
        labels: Value,
    ) -> Result<KubernetesObject, RemoteError> {
        self.writes.lock().unwrap().push(object.clone());
        self.request(object, |api, object| api.create_empty(object, labels))
    }

    fn patch(
        &self,
        object: &ObjectRef,
        version: &str,
        patch: Value,
    ) -> Result<Option<String>, RemoteError> {
        self.writes.lock().unwrap().push(object.clone());
        let version = version.to_owned();
        self.request(object, move |api, object| api.patch(object, &version, patch))
    }
}
