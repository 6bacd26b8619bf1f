//! Decides who may see the dashboard.

use std::sync::{Arc, Mutex, PoisonError};

use annulet_net::{clock, tcp};
use axum::extract::Request;
use axum::http::header::{AUTHORIZATION, HOST, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::throttle::{PasswordThrottle, REFILL_MS};

/// What a request has to show.
#[derive(Clone)]
pub(crate) enum AccessPolicy {
    /// A loopback name as its `Host`. A web page could else point its own name at 127.0.0.1 (DNS rebinding).
    LoopbackHost,
    /// The password with this SHA-256, by HTTP Basic authentication. Comparing hashes hides the length too.
    Password([u8; 32], Arc<Mutex<PasswordThrottle>>),
}

impl AccessPolicy {
    pub(crate) fn new(password: Option<&str>) -> Self {
        password.map_or(Self::LoopbackHost, |it| {
            Self::Password(Sha256::digest(it).into(), Arc::default())
        })
    }

    /// Returns the response that refuses a request; `None` if it is allowed.
    pub(crate) fn refusal(&self, request: &Request) -> Option<Response> {
        let headers = request.headers();
        match self {
            Self::LoopbackHost => {
                let host = headers.get(HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
                let is_allowed =
                    host.is_some_and(|it| tcp::names_loopback(&format!("{}:0", it.host())));
                let text =
                    "open the dashboard as localhost or 127.0.0.1, or set dashboard_password\n";
                (!is_allowed).then(|| (StatusCode::FORBIDDEN, text).into_response())
            }
            Self::Password(expected, throttle) => {
                let is_allowed = password_hash(headers).is_some_and(|it| it.ct_eq(expected).into());
                let mut throttle = throttle.lock().unwrap_or_else(PoisonError::into_inner);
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
                let text = "sign in with any user name and the NameNode's dashboard_password\n";
                (!is_allowed).then(|| (StatusCode::UNAUTHORIZED, challenge, text).into_response())
            }
        }
    }
}

fn password_hash(headers: &HeaderMap) -> Option<[u8; 32]> {
    let (scheme, encoded) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    let credentials = BASE64_STANDARD.decode(encoded.trim()).ok()?;
    let password = credentials.splitn(2, |&byte| byte == b':').nth(1)?;
    scheme.eq_ignore_ascii_case("basic").then(|| Sha256::digest(password).into())
}
