//! Options of a client.

use std::fmt;
use std::time::Duration;

use annulet_net::secret::{Secret, SecretError};
use annulet_net::tls::TlsContext;

use crate::{Addresses, Client, Error};

/// Options of a [`Client`], each with a sensible default.
///
/// ```no_run
/// # async fn example() -> Result<(), annulet_client::Error> {
/// use std::time::Duration;
/// use annulet_client::Options;
///
/// let client = Options::new()
///     .timeout(Duration::from_millis(500))
///     .connect(["redis://10.0.0.1:7001", "redis://10.0.0.2:7001"])
///     .await?;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
pub struct Options {
    pub(crate) timeout: Duration,
    pub(crate) connect_timeout: Duration,
    pub(crate) silence: Duration,
    pub(crate) database: u8,
    pub(crate) queue_bytes: usize,
    pub(crate) reply_bytes: usize,
    pub(crate) credentials: Option<Credentials>,
    pub(crate) secret: Option<Secret>,
    pub(crate) tls: TlsContext,
    pub(crate) on_demand: bool,
}

/// The credentials for the nodes.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) user: String,
    pub(crate) password: String,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({}, ...)", self.user)
    }
}

/// The default timeout of a call. It exceeds the 5 s for which a server lets a command wait for a slot.
const TIMEOUT_MS: u64 = 10_000;
const CONNECT_TIMEOUT_MS: u64 = 2_000;
/// A server that owes a reply and has sent nothing for this long is disconnected. It also exceeds those 5 s.
const SILENCE_MS: u64 = 10_000;
/// The default limit for the bytes of unanswered requests.
const QUEUE_BYTES: usize = 64 * 1024 * 1024;
/// Permits of a semaphore are counted in 32 bits.
const QUEUE_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;
const REPLY_BYTES: usize = 1024 * 1024 * 1024;

impl Default for Options {
    fn default() -> Self {
        Self {
            timeout: Duration::from_millis(TIMEOUT_MS),
            connect_timeout: Duration::from_millis(CONNECT_TIMEOUT_MS),
            silence: Duration::from_millis(SILENCE_MS),
            database: 0,
            queue_bytes: QUEUE_BYTES,
            reply_bytes: REPLY_BYTES,
            credentials: None,
            secret: None,
            tls: TlsContext::default(),
            on_demand: false,
        }
    }
}

impl Options {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Selects the database with this number (0 to 15). The default is 0.
    ///
    /// The client learns from the cluster whether the database is sharded. By default only database 0 is. An unsharded database
    /// is on one node, so any of its keys can be used together.
    ///
    /// # Examples
    /// ```no_run
    #[doc = include_str!("../examples/unsharded.rs")]
    /// ```
    #[must_use]
    pub fn database(mut self, number: u8) -> Self {
        self.database = number;
        self
    }

    /// Sets the timeout of a call, which includes waiting for room in the queue, for a connection, for a slot, and for
    /// the reply. 10 s by default; [`Client::with_timeout`] changes it for some calls.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the timeout for opening a connection, after which it is tried again: 2 s by default.
    #[must_use]
    pub fn connect_timeout(mut self, timeout: Duration) -> Self {
        self.connect_timeout = timeout;
        self
    }

    /// Sets how long a server that owes replies may send nothing before its connection is closed: 10 s by default.
    /// While it is still receiving a request it does not owe a reply.
    #[must_use]
    pub fn silence(mut self, silence: Duration) -> Self {
        self.silence = silence;
        self
    }

    /// Sets the limit for the bytes of unanswered requests to all nodes: 64 MiB by default, 2 GiB at most. Each request
    /// counts as its length and 512 bytes more; calls above the limit wait for room.
    #[must_use]
    pub fn queue_bytes(mut self, bytes: usize) -> Self {
        self.queue_bytes = bytes.clamp(1, QUEUE_BYTES_MAX);
        self
    }

    /// Sets the longest reply that is accepted: 1 GiB by default, which is also the maximum.
    #[must_use]
    pub fn reply_bytes(mut self, bytes: usize) -> Self {
        self.reply_bytes = bytes.min(REPLY_BYTES);
        self
    }

    /// Sets the user and the password for all nodes.
    #[must_use]
    pub fn credentials(mut self, user: impl Into<String>, password: impl Into<String>) -> Self {
        self.credentials = Some(Credentials { user: user.into(), password: password.into() });
        self
    }

    /// Sets the password of the user `default` for all nodes; short for [`Options::credentials`].
    #[must_use]
    pub fn password(self, password: impl Into<String>) -> Self {
        self.credentials("default", password)
    }

    /// Sets the cluster secret, which a NameNode may require before it sends the topology. It is proved and never sent;
    /// the NameNode has to know it too.
    ///
    /// # Errors
    /// When it is too short.
    pub fn secret(self, secret: &str) -> Result<Self, SecretError> {
        Ok(self.cluster_secret(Secret::new(secret)?))
    }

    /// Sets the cluster secret from one that has been read already, for example by [`Secret::from_file`].
    #[must_use]
    pub fn cluster_secret(mut self, secret: Secret) -> Self {
        self.secret = Some(secret);
        self
    }

    /// Sets the TLS context for all connections; by default they have no TLS.
    ///
    /// ```no_run
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// use annulet_client::{Options, TlsContext, TlsOptions};
    ///
    /// let tls = TlsOptions { ca_cert_file: Some("ca.crt".into()), ..TlsOptions::default() };
    /// let client = Options::new().tls(TlsContext::client(tls)?).connect("rediss://10.0.0.2:7001").await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn tls(mut self, tls: TlsContext) -> Self {
        self.tls = tls;
        self
    }

    /// Connects to a node only when there is something to send to it: for programs that watch the cluster more than
    /// they use it. By default every node is connected to as soon as it is known.
    #[must_use]
    pub fn connect_on_demand(mut self) -> Self {
        self.on_demand = true;
        self
    }

    /// Finds the cluster and connects to it, as [`Client::connect`] does.
    ///
    /// A user, password or database in a URL replaces the one in these options. [TLS](Self::tls) stays on even with `redis://`.
    ///
    /// # Errors
    /// Those of [`Client::connect`].
    pub async fn connect(self, addresses: impl Addresses) -> Result<Client, Error> {
        Client::open(addresses.to_list(), self).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_the_password_nor_the_secret_is_printed() {
        let options = Options::new().credentials("ali", "open sesame");
        let options = options.secret("the secret of this cluster").expect("long enough");
        let printed = format!("{options:?}");
        assert!(printed.contains("ali") && !printed.contains("sesame"), "{printed}");
        assert!(!printed.contains("of this cluster"), "{printed}");
    }
}
