//! URLs of the form `redis://USER:PASSWORD@HOST:PORT/DATABASE`.

use percent_encoding::percent_decode_str;

use crate::leader::is_host_and_port;

/// The port of a URL that names none.
const DEFAULT_PORT: u16 = 6379;

/// The parts of a Redis URL. It has no `Debug`, so that no log shows the password.
#[derive(Clone, PartialEq, Eq)]
pub struct RedisUrl {
    /// Whether the scheme is `rediss`.
    pub has_tls: bool,
    /// The decoded user name, which is empty if the URL has none.
    pub user: Vec<u8>,
    /// The decoded password, if a colon follows the user name.
    pub password: Option<Vec<u8>>,
    /// The server, as `host:port`.
    pub address: String,
    /// The number of the database.
    pub database: Option<u8>,
}

/// What is wrong with a URL. The text does not repeat the URL, which may hold a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UrlError {
    /// The scheme is missing or unknown.
    #[error("expected redis://HOST:PORT")]
    Scheme,
    /// The URL has a query or a fragment.
    #[error(
        "options after ? or # are not supported; in a password, write these signs as %3F and %23"
    )]
    Query,
    /// The host or the port is malformed.
    #[error("expected one HOST:PORT after the scheme and the login")]
    Address,
    /// The path is not a small number.
    #[error("the path must be the number of a database, from 0 to 15")]
    Database,
}

impl RedisUrl {
    /// Parses a URL whose scheme is `redis`, `rediss`, `valkey` or `valkeys`. Only the host is required.
    ///
    /// # Errors
    /// When the URL has another form.
    pub fn parse(url: &str) -> Result<Self, UrlError> {
        let (has_tls, rest) = match url.split_once("://") {
            Some(("redis" | "valkey", rest)) => (false, rest),
            Some(("rediss" | "valkeys", rest)) => (true, rest),
            _ => return Err(UrlError::Scheme),
        };
        // These checks come first, because an @ in a query or in a second URL would otherwise select another host.
        if rest.contains(['?', '#']) {
            return Err(UrlError::Query);
        } else if rest.contains("://") {
            return Err(UrlError::Address);
        }
        // The last @ ends the login, so a password may contain @ and / without escapes.
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
        let has_port = host.contains(':') && !host.ends_with(']');
        let address = if has_port { host.to_owned() } else { format!("{host}:{DEFAULT_PORT}") };
        if address.contains([',', ' ']) || !is_host_and_port(&address) {
            return Err(UrlError::Address);
        }
        let database = match path.trim_end_matches('/') {
            "" => None,
            path => Some(path.parse().map_err(|_| UrlError::Database)?),
        };
        let decode = |text| percent_decode_str(text).collect();
        let (user, password) = match login.split_once(':') {
            Some((user, password)) => (decode(user), Some(decode(password))),
            None => (decode(login), None),
        };
        Ok(Self { has_tls, user, password, address, database })
    }
}
