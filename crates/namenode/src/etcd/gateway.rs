//! A client of etcd's JSON gateway (<https://etcd.io/docs/v3.5/dev-guide/api_grpc_gateway/>). Bytes are in base64 there, 64-bit
//! integers are strings, and fields with a default value are left out.

use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use annulet_net::tls::PemFile;
use annulet_net::{leader, sanitize};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use ureq::Agent;
use ureq::tls::{ClientCert, PrivateKey, TlsConfig};

use super::{Compare, Etcd, KeyValue, LeaseId, Operation, RemoteError, Response, Transaction};
use crate::remote::{http_agent, http_certificates, tls_trusting};
use crate::{Config, ConfigError};

/// The longest response, in bytes.
const RESPONSE_BYTES_MAX: u64 = 64 << 20;

/// Status codes of gRPC.
const INVALID_ARGUMENT: i64 = 3;
const NOT_FOUND: i64 = 5;
const PERMISSION_DENIED: i64 = 7;
const RESOURCE_EXHAUSTED: i64 = 8;
const FAILED_PRECONDITION: i64 = 9;
const OUT_OF_RANGE: i64 = 11;
const UNAVAILABLE: i64 = 14;
const UNAUTHENTICATED: i64 = 16;

/// A client of the members of one etcd. It uses one member until a request fails, and then the next.
pub struct Gateway {
    agent: Agent,
    /// `scheme://host:port` of each member.
    endpoints: Vec<String>,
    /// The index of the member in use.
    current: AtomicUsize,
    /// The body of the request for a token, if there is a user.
    credentials: Option<Value>,
    token: Mutex<Option<String>>,
    /// Whether etcd is that of `annulet server`, whose settings and flags no operator chooses.
    is_supervised: bool,
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gateway").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// A member of etcd.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdMember {
    /// The id that etcd has given to the member, in decimal digits.
    pub id: String,
    /// The URL at which the other members reach it.
    pub peer_url: String,
}

/// Whether a member of etcd has a vote. Ids are decimal digits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EtcdRole {
    /// The member has no vote until it is promoted.
    Learner {
        /// The member's id.
        member_id: String,
    },
    /// The member counts for the quorum.
    Voter {
        /// The id of its etcd.
        cluster_id: String,
    },
}

/// Why one HTTP request has failed.
enum Failure {
    Transport(ureq::Error),
    /// An error of etcd, with its gRPC status code.
    Status {
        code: i64,
        message: String,
    },
    /// A response that is not etcd's.
    Foreign {
        status: u16,
        body: String,
    },
}

impl Gateway {
    /// Creates a client from the `etcd` settings. It connects at the first request.
    ///
    /// # Errors
    /// When a file cannot be used, or the settings do not fit together.
    pub fn new(config: &Config) -> Result<Self, ConfigError> {
        let credentials = match (&config.etcd_user, &config.etcd_password_file) {
            (None, None) => None,
            (Some(name), Some(path)) => {
                let password = annulet_net::text_file::read_password(path)
                    .map_err(|error| ConfigError::UnreadableEtcdPassword(path.clone(), error))?;
                Some(json!({ "name": name, "password": password }))
            }
            _ => return Err(ConfigError::IncompleteEtcdUser),
        };
        let tls = tls_config(config)?;
        let scheme = if tls.is_some() { "https" } else { "http" };
        // A member that does not answer leaves time to renew the lease at another one.
        let timeout = Duration::from_secs(config.etcd_lease_s) / 2;
        let endpoints = leader::split(config.etcd.as_deref().unwrap_or_default());
        Ok(Self {
            agent: http_agent(timeout, tls.unwrap_or_default()),
            endpoints: endpoints.map(|address| format!("{scheme}://{address}")).collect(),
            current: AtomicUsize::new(0),
            credentials,
            token: Mutex::new(None),
            is_supervised: config.is_supervised,
        })
    }

    /// Returns the members of etcd.
    ///
    /// # Errors
    /// When the member in use does not answer, or has no leader.
    pub fn members(&self) -> Result<Vec<EtcdMember>, RemoteError> {
        let response = self.call("cluster/member/list", &json!({}), None)?;
        let text = |field: &Value| field.as_str().unwrap_or_default().to_owned();
        let member =
            |it: &Value| EtcdMember { id: text(&it["ID"]), peer_url: text(&it["peerURLs"][0]) };
        Ok(elements(&response["members"]).map(member).collect())
    }

    /// Returns the version of etcd that all members have at least, such as `3.5.0`.
    ///
    /// # Errors
    /// When the member in use does not answer.
    pub fn cluster_version(&self) -> Result<String, RemoteError> {
        let endpoint = &self.endpoints[self.current.load(Relaxed)];
        let response = self.agent.get(format!("{endpoint}/version")).call();
        let body = response.and_then(|mut it| it.body_mut().read_to_vec());
        let body = body.map_err(|error| self.describe(endpoint, Failure::Transport(error)))?;
        let document: Value = serde_json::from_slice(&body).unwrap_or_default();
        Ok(document["etcdcluster"].as_str().unwrap_or_default().to_owned())
    }

    /// Adds a learner: a member that has no vote until it is promoted, so that the quorum does not depend on its start.
    ///
    /// # Errors
    /// When etcd has no quorum or has a learner already, or not all of its members have been connected for five seconds.
    pub fn add_learner(&self, peer_url: &str) -> Result<(), RemoteError> {
        let request = json!({ "peerURLs": [peer_url], "isLearner": true });
        self.call("cluster/member/add", &request, None).map(drop)
    }

    /// Returns the role of the member in use.
    ///
    /// # Errors
    /// When the member does not answer, or has no leader.
    pub fn role(&self) -> Result<EtcdRole, RemoteError> {
        let status = self.call("maintenance/status", &json!({}), None)?;
        let id = |name: &str| status["header"][name].as_str().unwrap_or_default().to_owned();
        Ok(match status["isLearner"] == true {
            true => EtcdRole::Learner { member_id: id("member_id") },
            false => EtcdRole::Voter { cluster_id: id("cluster_id") },
        })
    }

    /// Gives a learner a vote. The member in use must have one itself.
    ///
    /// # Errors
    /// When etcd has no quorum, or the learner has not caught up yet.
    pub fn promote_learner(&self, id: &str) -> Result<(), RemoteError> {
        self.call("cluster/member/promote", &json!({ "ID": id }), None).map(drop)
    }

    /// Removes a member. One that is removed already is no error.
    ///
    /// # Errors
    /// When etcd has no quorum, or would lose it.
    pub fn remove_member(&self, member: &EtcdMember) -> Result<(), RemoteError> {
        self.call("cluster/member/remove", &json!({ "ID": member.id }), Some(NOT_FOUND)).map(drop)
    }

    /// Sends a request to the member in use. An error with the status code `accepted` counts as an empty response.
    fn call(
        &self,
        path: &str,
        request: &Value,
        accepted: Option<i64>,
    ) -> Result<Value, RemoteError> {
        let index = self.current.load(Relaxed);
        let endpoint = &self.endpoints[index];
        let mut outcome = self.post_with_token(endpoint, path, request);
        // Tokens expire, and a member forgets its tokens when it restarts.
        if let Err(Failure::Status { code: UNAUTHENTICATED | INVALID_ARGUMENT, .. }) = outcome
            && self.token().take().is_some()
        {
            outcome = self.post_with_token(endpoint, path, request);
        }
        match outcome {
            Ok(response) => Ok(response),
            Err(Failure::Status { code, .. }) if Some(code) == accepted => Ok(Value::Null),
            Err(failure) => {
                // If another thread has moved on already, its member stays in use.
                let next = (index + 1) % self.endpoints.len();
                let _ = self.current.compare_exchange(index, next, Relaxed, Relaxed);
                Err(self.describe(endpoint, failure))
            }
        }
    }

    fn post_with_token(
        &self,
        endpoint: &str,
        path: &str,
        request: &Value,
    ) -> Result<Value, Failure> {
        let mut token = self.token().clone();
        if let (None, Some(credentials)) = (&token, &self.credentials) {
            let response = self.post(endpoint, "auth/authenticate", credentials, None)?;
            token = response["token"].as_str().map(str::to_owned);
            self.token().clone_from(&token);
        }
        self.post(endpoint, path, request, token.as_deref())
    }

    fn post(
        &self,
        endpoint: &str,
        path: &str,
        request: &Value,
        token: Option<&str>,
    ) -> Result<Value, Failure> {
        // A member without a leader refuses at once, instead of waiting for one.
        let mut builder = self
            .agent
            .post(format!("{endpoint}/v3/{path}"))
            .header("Grpc-Metadata-Hasleader", "true");
        if let Some(token) = token {
            builder = builder.header("Authorization", token);
        }
        let mut response = builder.send(request.to_string()).map_err(Failure::Transport)?;
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec();
        let body = body.map_err(Failure::Transport)?;
        let mut document: Value = serde_json::from_slice(&body).unwrap_or_default();
        // A streaming call, such as the renewal of a lease, wraps its result or error.
        if let Some(key) = ["result", "error"].into_iter().find(|key| document[key].is_object()) {
            document = document[key].take();
        }
        if document["header"].is_object() {
            return Ok(document);
        }
        Err(match document["code"].as_i64().or(document["grpc_code"].as_i64()) {
            Some(code) => Failure::Status {
                code,
                message: document["message"].as_str().unwrap_or_default().to_owned(),
            },
            None => Failure::Foreign {
                status: response.status().as_u16(),
                body: String::from_utf8_lossy(&body).into_owned(),
            },
        })
    }

    fn describe(&self, endpoint: &str, failure: Failure) -> RemoteError {
        use RemoteError::{Misconfigured, Unavailable};
        let is_tls =
            |error: &std::io::Error| error.get_ref().is_some_and(|it| it.is::<rustls::Error>());
        let advise = |advice| match self.is_supervised {
            true => "\"annulet status\" and etcd's lines in this log show why",
            false => advice,
        };
        match failure {
            Failure::Transport(ureq::Error::Io(error)) if is_tls(&error) => Misconfigured(format!(
                "TLS with etcd at {endpoint} fails: {error}; {}",
                advise("check etcd_ca_cert_file, etcd_cert_file and etcd_key_file")
            )),
            Failure::Transport(error) => Unavailable(format!(
                "cannot reach etcd at {endpoint}: {error}; {}",
                advise("check that it runs, and set etcd_ca_cert_file if it uses TLS")
            )),
            Failure::Status {
                code: INVALID_ARGUMENT | PERMISSION_DENIED | FAILED_PRECONDITION | UNAUTHENTICATED,
                message,
            } => Misconfigured(format!(
                "etcd at {endpoint} refuses: {}; {}",
                sanitize(&message),
                advise(
                    "check etcd_user, etcd_password_file, and that the user may read and write etcd_prefix"
                )
            )),
            Failure::Status { code: RESOURCE_EXHAUSTED, message } => Unavailable(format!(
                "etcd at {endpoint} refuses: {}; {}",
                sanitize(&message),
                advise("see \"etcdctl alarm list\"")
            )),
            Failure::Status { message, .. } => Unavailable(format!(
                "etcd at {endpoint} cannot serve: {}; more than half of its members must run",
                sanitize(&message)
            )),
            Failure::Foreign { status: status @ 500.., .. } => {
                Unavailable(format!("etcd at {endpoint} answers with HTTP status {status}"))
            }
            Failure::Foreign { status, body } => Misconfigured(format!(
                "{endpoint} answers with HTTP status {status}: {}; {}",
                sanitize(body.trim()),
                advise("name the client port of etcd 3.4 or later, with enable-grpc-gateway")
            )),
        }
    }

    /// Locks the token. It is valid even after a panic, since it is changed only by single assignments.
    fn token(&self) -> MutexGuard<'_, Option<String>> {
        self.token.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Etcd for Gateway {
    fn silent_members(&self) -> Vec<usize> {
        let is_silent = |index: &usize| {
            // A member that is cut off from its peers has no leader, and says so. A refusal for lack of a token is an answer too.
            match self.post(&self.endpoints[*index], "maintenance/status", &json!({}), None) {
                Ok(status) => status["leader"].is_null(),
                Err(Failure::Status { code, .. }) => code == UNAVAILABLE,
                Err(Failure::Transport(_) | Failure::Foreign { .. }) => true,
            }
        };
        (0..self.endpoints.len()).filter(is_silent).collect()
    }

    fn transaction(&self, transaction: &Transaction) -> Result<Response, RemoteError> {
        let request = json!({
            "compare": transaction.compare.iter().map(compare_json).collect::<Value>(),
            "success": transaction.success.iter().map(operation_json).collect::<Value>(),
            "failure": transaction.failure.iter().map(operation_json).collect::<Value>(),
        });
        let response = self.call("kv/txn", &request, None)?;
        let reads = elements(&response["responses"]).map(|it| &it["response_range"]["kvs"]);
        let entry = |entry: &Value| {
            Ok(KeyValue {
                key: String::from_utf8_lossy(&bytes(&entry["key"])?).into_owned(),
                value: bytes(&entry["value"])?,
                create_revision: integer(&entry["create_revision"]),
            })
        };
        Ok(Response {
            succeeded: response["succeeded"] == true,
            revision: integer(&response["header"]["revision"]),
            entries: reads.flat_map(elements).map(entry).collect::<Result<_, _>>()?,
        })
    }

    fn grant_lease(&self, ttl_s: u64) -> Result<LeaseId, RemoteError> {
        let response = self.call("lease/grant", &json!({ "TTL": ttl_s }), None)?;
        Ok(LeaseId(integer(&response["ID"])))
    }

    fn renew_lease(&self, lease: LeaseId) -> Result<u64, RemoteError> {
        let request = json!({ "ID": lease.0.to_string() });
        let response = self.call("lease/keepalive", &request, Some(NOT_FOUND))?;
        Ok(integer(&response["TTL"]).try_into().unwrap_or(0))
    }

    fn revoke_lease(&self, lease: LeaseId) -> Result<(), RemoteError> {
        self.call("lease/revoke", &json!({ "ID": lease.0.to_string() }), Some(NOT_FOUND)).map(drop)
    }

    fn compact(&self, revision: i64) -> Result<(), RemoteError> {
        let request = json!({ "revision": revision.to_string() });
        self.call("kv/compaction", &request, Some(OUT_OF_RANGE)).map(drop)
    }
}

fn compare_json(compare: &Compare) -> Value {
    let created = |key, result| json!({ "key": base64(key), "target": "CREATE", "result": result, "create_revision": "0" });
    match compare {
        Compare::Exists(key) => created(key, "GREATER"),
        Compare::Missing(key) => created(key, "EQUAL"),
        Compare::Equal { key, value } => {
            json!({ "key": base64(key), "target": "VALUE", "result": "EQUAL", "value": base64(value) })
        }
    }
}

fn operation_json(operation: &Operation) -> Value {
    let range = |keys: &Range<String>| json!({ "key": base64(&keys.start), "range_end": base64(&keys.end) });
    match operation {
        Operation::Read(keys) => json!({ "request_range": range(keys) }),
        Operation::Delete(keys) => json!({ "request_delete_range": range(keys) }),
        Operation::Put { key, value, lease } => {
            let lease = lease.map_or(0, |it| it.0).to_string();
            json!({ "request_put": { "key": base64(key), "value": base64(value), "lease": lease } })
        }
    }
}

fn base64(bytes: impl AsRef<[u8]>) -> String {
    BASE64_STANDARD.encode(bytes)
}

fn bytes(field: &Value) -> Result<Vec<u8>, RemoteError> {
    let decoded = BASE64_STANDARD.decode(field.as_str().unwrap_or_default());
    decoded
        .map_err(|error| RemoteError::Unavailable(format!("malformed response from etcd: {error}")))
}

fn integer(field: &Value) -> i64 {
    field.as_str().and_then(|it| it.parse().ok()).or(field.as_i64()).unwrap_or(0)
}

fn elements(field: &Value) -> impl Iterator<Item = &Value> {
    field.as_array().into_iter().flatten()
}

/// Returns the TLS configuration, or `None` for clear text.
fn tls_config(config: &Config) -> Result<Option<TlsConfig>, ConfigError> {
    let client_cert = match (&config.etcd_cert_file, &config.etcd_key_file) {
        (None, None) => None,
        (Some(cert_path), Some(key_path)) if config.etcd_ca_cert_file.is_some() => {
            let key = PemFile::read("etcd key", key_path)?;
            // The HTTP client would panic at a key that does not fit.
            let chain = PemFile::read("etcd certificate", cert_path)?.with_key(&key)?.cert;
            let key = PrivateKey::from_pem(key.bytes())
                .map_err(|_| ConfigError::InvalidEtcdKey(key_path.clone()))?;
            Some(ClientCert::new_with_certs(&http_certificates(&chain), key))
        }
        _ => return Err(ConfigError::IncompleteEtcdCertificate),
    };
    let Some(path) = &config.etcd_ca_cert_file else { return Ok(None) };
    Ok(Some(tls_trusting(&PemFile::read("etcd CA", path)?, client_cert)?))
}
