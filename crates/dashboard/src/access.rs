//! Decides who may see the dashboard.

use std::sync::{Arc, Mutex, PoisonError};

use annulet_cluster::access::ClusterAccess;
use annulet_net::secret::{Secret, constant_time_eq, is_hash_of};
use annulet_net::{clock, tcp};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HOST, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::throttle::{PasswordThrottle, REFILL_MS};

/// Returns who has unrestricted access to the keys at this moment.
pub(crate) type AccessSource = Arc<dyn Fn() -> ClusterAccess + Send + Sync>;

/// The credentials that open the dashboard.
#[derive(Clone)]
pub(crate) enum DashboardCredentials {
    /// The setting `dashboard_password`.
    Password(String),
    /// The cluster secret, or the password of a user who may run every command. A dashboard on loopback needs neither while the
    /// cluster has no password.
    Cluster { secret: Secret, access: AccessSource, is_on_loopback: bool },
}

impl DashboardCredentials {
    fn are_required(&self) -> bool {
        match self {
            Self::Password(_) => true,
            Self::Cluster { access, is_on_loopback, .. } => !(*is_on_loopback && access().is_open),
        }
    }

    fn accept(&self, password: &[u8]) -> bool {
        match self {
            Self::Password(expected) => constant_time_eq(expected.as_bytes(), password),
            Self::Cluster { secret, access, .. } => {
                secret.is(password)
                    || access().password_hashes.iter().any(|hash| is_hash_of(hash, password))
            }
        }
    }

    fn advice(&self) -> &'static str {
        match self {
            Self::Password(_) => {
                "sign in with any user name and the NameNode's dashboard_password\n"
            }
            Self::Cluster { .. } => {
                "sign in with any user name and the password of the cluster, or the cluster secret\n"
            }
        }
    }
}

/// Checks the requests of browsers, which send their password by HTTP Basic authentication.
#[derive(Clone)]
pub(crate) struct AccessPolicy {
    credentials: DashboardCredentials,
    throttle: Arc<Mutex<PasswordThrottle>>,
}

impl AccessPolicy {
    pub(crate) fn new(credentials: DashboardCredentials) -> Self {
        Self { credentials, throttle: Arc::default() }
    }

    /// Returns the response that refuses a request; `None` if it is allowed.
    pub(crate) fn refusal(&self, request: &Request) -> Option<Response> {
        let headers = request.headers();
        if !self.credentials.are_required() {
            // A web page could point its own name at 127.0.0.1 (DNS rebinding).
            let host = headers.get(HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
            let is_allowed =
                host.is_some_and(|it| tcp::names_loopback(&format!("{}:0", it.host())));
            let text = "open the dashboard as localhost or 127.0.0.1, or set dashboard_password\n";
            return (!is_allowed).then(|| (StatusCode::FORBIDDEN, text).into_response());
        }
        let is_allowed = password(headers).is_some_and(|it| self.credentials.accept(&it));
        let mut throttle = self.throttle.lock().unwrap_or_else(PoisonError::into_inner);
        let client = request.extensions().get().copied();
        // The first request of a browser has no password, and is no guess.
        if headers.contains_key(AUTHORIZATION)
            && !throttle.admit(client, is_allowed, clock::boot_millis())
        {
            let seconds = REFILL_MS / 1000;
            let text = format!("too many wrong passwords; try again in {seconds} s\n");
            let retry = [(RETRY_AFTER, seconds.to_string())];
            return Some((StatusCode::TOO_MANY_REQUESTS, retry, text).into_response());
        }
        let challenge = [(WWW_AUTHENTICATE, r#"Basic realm="annulet", charset="UTF-8""#)];
        let text = self.credentials.advice();
        (!is_allowed).then(|| (StatusCode::UNAUTHORIZED, challenge, text).into_response())
    }
}

fn password(headers: &HeaderMap) -> Option<Vec<u8>> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let credentials = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let password = credentials.splitn(2, |&byte| byte == b':').nth(1)?;
    scheme.eq_ignore_ascii_case("basic").then(|| password.to_vec())
}
