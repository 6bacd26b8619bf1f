//! The client of the Kubernetes API that runs in a pod, with the pod's service account.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use annulet_net::sanitize;
use annulet_net::tls::{PemFile, TlsConfigError};
use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::{Method, Request, StatusCode};

use super::{KubernetesApi, KubernetesObject, ObjectDetail, ObjectKind, ObjectRef};
use crate::RemoteError;
use crate::remote::{http_agent, tls_trusting};

/// Where Kubernetes mounts the credentials of a pod.
const SERVICE_ACCOUNT_DIR: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// Why a process cannot use the Kubernetes API.
#[derive(Debug, thiserror::Error)]
pub enum ServiceAccountError {
    /// A variable that Kubernetes sets in every pod is missing.
    #[error("{0} is not set, so this process does not run in a pod of Kubernetes")]
    NoPod(&'static str),
    /// A file of the service account cannot be read.
    #[error("{} cannot be read: {error}; give the pod a service account, with automountServiceAccountToken", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        error: io::Error,
    },
    /// The certificate of the cluster's authority cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsConfigError),
}

/// A client of the Kubernetes API. It connects at the first request.
#[derive(Debug)]
pub struct KubernetesClient {
    agent: Agent,
    /// `host:port` of the API server.
    address: String,
    /// The directory with the files `token`, `namespace` and `ca.crt`.
    account_dir: PathBuf,
    namespace: String,
}

impl KubernetesClient {
    /// Creates the client of the pod in which this process runs. Each request may take `timeout`.
    ///
    /// # Errors
    /// When the process is in no pod, or the pod has no service account.
    pub fn in_pod(timeout: Duration) -> Result<Self, ServiceAccountError> {
        let variable = |name| std::env::var(name).map_err(|_| ServiceAccountError::NoPod(name));
        let host = variable("KUBERNETES_SERVICE_HOST")?;
        let port = variable("KUBERNETES_SERVICE_PORT")?;
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        Self::new(format!("{host}:{port}"), Path::new(SERVICE_ACCOUNT_DIR), timeout)
    }

    pub(super) fn new(
        address: String,
        account_dir: &Path,
        timeout: Duration,
    ) -> Result<Self, ServiceAccountError> {
        let namespace = read_line(account_dir.join("namespace"))?;
        let roots = PemFile::read("Kubernetes CA", &account_dir.join("ca.crt"))?;
        let agent = http_agent(timeout, tls_trusting(&roots, None)?);
        Ok(Self { agent, address, account_dir: account_dir.to_owned(), namespace })
    }

    fn url(&self, object: &ObjectRef) -> String {
        let (root, resource) = match object.kind {
            ObjectKind::Lease => ("apis", "leases"),
            ObjectKind::Secret => ("api", "secrets"),
            ObjectKind::StatefulSet => ("apis", "statefulsets"),
        };
        let Self { address, namespace, .. } = self;
        let version = api_version(object.kind);
        format!(
            "https://{address}/{root}/{version}/namespaces/{namespace}/{resource}/{}",
            object.name
        )
    }

    /// Sends a GET, or a PATCH with this content type and body. Returns `None` if the object is missing or at another version.
    fn send(
        &self,
        object: &ObjectRef,
        detail: ObjectDetail,
        patch: Option<(&str, Value)>,
    ) -> Result<Option<KubernetesObject>, RemoteError> {
        // The token is read for each request, because Kubernetes replaces it before it expires.
        let token = read_line(self.account_dir.join("token"))
            .map_err(|error| RemoteError::Misconfigured(error.to_string()))?;
        let accept = match detail {
            ObjectDetail::Full => "application/json",
            ObjectDetail::Metadata => {
                "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"
            }
        };
        let request = Request::builder()
            .header("Authorization", format!("Bearer {token}"))
            .header("Accept", accept)
            .header("User-Agent", concat!("annulet/", env!("CARGO_PKG_VERSION")));
        let url = self.url(object);
        let response = match patch {
            None => request.uri(url).body(()).map(|it| self.agent.run(it)),
            Some((content_type, body)) => request
                .method(Method::PATCH)
                .uri(format!("{url}?fieldManager=annulet"))
                .header("Content-Type", content_type)
                .body(body.to_string())
                .map(|it| self.agent.run(it)),
        };
        let unreachable = |error: ureq::Error| {
            RemoteError::Unavailable(format!(
                "cannot reach the Kubernetes API at {}: {error}",
                self.address
            ))
        };
        let mut response = response.map_err(ureq::Error::from).flatten().map_err(unreachable)?;
        let body = response.body_mut().read_to_vec().map_err(unreachable)?;
        interpret(object, response.status(), serde_json::from_slice(&body).unwrap_or_default())
    }
}

impl KubernetesApi for KubernetesClient {
    fn namespace(&self) -> &str {
        &self.namespace
    }

    fn get(
        &self,
        object: &ObjectRef,
        detail: ObjectDetail,
    ) -> Result<Option<KubernetesObject>, RemoteError> {
        self.send(object, detail, None)
    }

    /// Uses server-side apply and not POST, since only then can a Role limit the verb `create` to certain names.
    fn create_empty(
        &self,
        object: &ObjectRef,
        labels: Value,
    ) -> Result<KubernetesObject, RemoteError> {
        let body = json!({
            "apiVersion": api_version(object.kind),
            "kind": format!("{:?}", object.kind),
            "metadata": { "name": object.name, "labels": labels },
        });
        let created =
            self.send(object, ObjectDetail::Full, Some(("application/apply-patch+yaml", body)))?;
        created.ok_or_else(|| {
            RemoteError::Unavailable(format!("the Kubernetes API has not created the {object}"))
        })
    }

    fn patch(
        &self,
        object: &ObjectRef,
        version: &str,
        mut patch: Value,
    ) -> Result<Option<String>, RemoteError> {
        patch["metadata"]["resourceVersion"] = version.into();
        let patched = self.send(
            object,
            ObjectDetail::Metadata,
            Some(("application/merge-patch+json", patch)),
        )?;
        Ok(patched.map(|it| it.version))
    }
}

fn api_version(kind: ObjectKind) -> &'static str {
    match kind {
        ObjectKind::Lease => "coordination.k8s.io/v1",
        ObjectKind::Secret => "v1",
        ObjectKind::StatefulSet => "apps/v1",
    }
}

/// Returns the object in a response, or `None` if the API says that it is missing or at another version.
fn interpret(
    object: &ObjectRef,
    status: StatusCode,
    json: Value,
) -> Result<Option<KubernetesObject>, RemoteError> {
    let version = json["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
    if status.is_success() && !version.is_empty() {
        return Ok(Some(KubernetesObject { version, json }));
    }
    let message = sanitize(json["message"].as_str().unwrap_or_default());
    // The reason tells the API's own answer from the error page of a proxy.
    match (status.as_u16(), json["reason"].as_str()) {
        (404, Some("NotFound")) | (409, Some("Conflict" | "AlreadyExists")) => Ok(None),
        (401 | 403, _) => Err(RemoteError::Misconfigured(format!(
            "the Kubernetes API refuses access to the {object}: {message}; check the pod's service account, its Role, and the quotas of the namespace"
        ))),
        _ => Err(RemoteError::Unavailable(format!(
            "the Kubernetes API answers a request for the {object} with HTTP status {status}: {message}"
        ))),
    }
}

fn read_line(path: PathBuf) -> Result<String, ServiceAccountError> {
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text.trim().to_owned()),
        Err(error) => Err(ServiceAccountError::Unreadable { path, error }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs an API server: scripts/checks/kubernetes store"]
    fn a_token_that_was_replaced_is_used_at_once() {
        let account = PathBuf::from(std::env::var_os("ANNULET_TEST_KUBERNETES").unwrap());
        let directory = tempfile::tempdir().unwrap();
        let copy = |name| std::fs::copy(account.join(name), directory.path().join(name)).unwrap();
        copy("namespace");
        copy("ca.crt");
        std::fs::write(directory.path().join("token"), "expired").unwrap();
        let address = read_line(account.join("address")).unwrap();
        let client =
            KubernetesClient::new(address, directory.path(), Duration::from_secs(60)).unwrap();
        let object = ObjectRef { kind: ObjectKind::Secret, name: "missing".to_owned() };
        let get = || client.get(&object, ObjectDetail::Full);
        assert!(matches!(get(), Err(RemoteError::Misconfigured(_))));
        copy("token");
        assert!(matches!(get(), Ok(None)));
    }

    #[test]
    fn only_the_api_itself_can_say_that_an_object_is_missing() {
        let object = ObjectRef { kind: ObjectKind::Secret, name: "store".to_owned() };
        let missing = interpret(&object, StatusCode::NOT_FOUND, json!({ "reason": "NotFound" }));
        assert!(matches!(missing, Ok(None)));
        for status in [StatusCode::OK, StatusCode::NOT_FOUND, StatusCode::TOO_MANY_REQUESTS] {
            let foreign = interpret(&object, status, Value::Null);
            assert!(matches!(foreign, Err(RemoteError::Unavailable(_))), "{status}");
        }
    }
}
