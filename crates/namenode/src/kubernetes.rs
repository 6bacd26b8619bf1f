//! The part of the Kubernetes API that annulet uses: it reads, creates and patches single objects in the namespace of its pod
//! (<https://kubernetes.io/docs/reference/using-api/api-concepts/>).

mod client;
#[cfg(test)]
pub(crate) mod testing;

use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

pub use self::client::{KubernetesClient, ServiceAccountError};
use crate::RemoteError;

/// The kind of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectKind {
    /// A Lease of the group `coordination.k8s.io`.
    Lease,
    /// A Secret.
    Secret,
    /// A StatefulSet of the group `apps`.
    StatefulSet,
}

/// The kind and the name of an object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectRef {
    /// The kind.
    pub kind: ObjectKind,
    /// The name.
    pub name: String,
}

impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {}", self.kind, self.name)
    }
}

/// How much of an object is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ObjectDetail {
    /// The whole object.
    Full,
    /// Only the field `metadata`, with the version and the annotations.
    Metadata,
}

/// An object as the API has returned it.
#[derive(Debug, Clone)]
pub struct KubernetesObject {
    /// Its `resourceVersion`, which is not empty. It changes with every write that changes the object.
    pub version: String,
    /// The object.
    pub json: Value,
}

impl KubernetesObject {
    pub(crate) fn annotation(&self, name: &str) -> Option<&str> {
        self.json["metadata"]["annotations"][name].as_str()
    }

    /// Returns a value of a Secret; `None` if it is missing or not in base64.
    pub(crate) fn data(&self, key: &str) -> Option<Vec<u8>> {
        BASE64_STANDARD.decode(self.json["data"][key].as_str()?).ok()
    }
}

/// Encodes bytes as a value of a Secret.
pub(crate) fn secret_value(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

/// A client of the Kubernetes API. Each call blocks for a limited time, and returns a [`RemoteError`] if it has no answer by then.
#[allow(clippy::missing_errors_doc)]
pub trait KubernetesApi: fmt::Debug + Send + Sync {
    /// Returns the namespace of all objects.
    fn namespace(&self) -> &str;

    /// Returns the latest version of an object; `None` if it does not exist.
    fn get(
        &self,
        object: &ObjectRef,
        detail: ObjectDetail,
    ) -> Result<Option<KubernetesObject>, RemoteError>;

    /// Creates an object that has only `labels`, a JSON object, and returns it. One that exists keeps its content, so a request that
    /// arrives late does no harm.
    fn create_empty(
        &self,
        object: &ObjectRef,
        labels: Value,
    ) -> Result<KubernetesObject, RemoteError>;

    /// Applies a JSON merge patch to an object if that is still at `version`, and returns its new version. Returns `None` if the
    /// object has changed or was deleted.
    fn patch(
        &self,
        object: &ObjectRef,
        version: &str,
        patch: Value,
    ) -> Result<Option<String>, RemoteError>;
}
