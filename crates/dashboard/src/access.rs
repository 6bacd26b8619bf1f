//! Decides who may see the dashboard.

use annulet_net::tcp;
use axum::http::header::{AUTHORIZATION, HOST, WWW_AUTHENTICATE};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

/// What a request has to show.
#[derive(Clone, Copy)]
pub(crate) enum AccessPolicy {
    /// A loopback name as its `Host`. A web page could else point its own name at 127.0.0.1 (DNS rebinding).
    LoopbackHost,
    /// The password with this SHA-256, by HTTP Basic authentication. Comparing hashes hides the length too.
    Password([u8; 32]),
}

impl AccessPolicy {
    pub(crate) fn new(password: Option<&str>) -> Self {
        password.map_or(Self::LoopbackHost, |it| Self::Password(Sha256::digest(it).into()))
    }

    /// Returns the response that refuses a request with these headers; `None` if it is allowed.
    pub(crate) fn refusal(&self, headers: &HeaderMap) -> Option<Response> {
        match self {
            Self::LoopbackHost => {
                let host = headers.get(HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
                let is_allowed =
                    host.is_some_and(|it| tcp::names_loopback(&format!("{}:0", it.host())));
                let text =
                    "open the dashboard as localhost or 127.0.0.1, or set dashboard_password\n";
                (!is_allowed).then(|| (StatusCode::FORBIDDEN, text).into_response())
            }
            Self::Password(expected) => {
                let is_allowed = password_hash(headers).is_some_and(|it| it.ct_eq(expected).into());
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
