//! TLS for servers and clients, with certificates that are reloaded when their files change (docs/internals/configuration.md#tls).
//!
//! A process loads one [`TlsContext`]. It turns a TCP connection into a [`Stream`] with [`TlsContext::connect`], or with the
//! [`TlsAcceptor`] of a port. The default context has no TLS and passes connections through, so callers have one code path.

#[cfg(feature = "server")]
mod acceptor;
mod certificates;
mod error;
mod session;
#[cfg(test)]
#[cfg(not(annulet_sim))]
mod tests;

use std::io::ErrorKind::{ConnectionReset, PermissionDenied, UnexpectedEof};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use rustls::ClientConnection;
use rustls::pki_types::ServerName;

#[cfg(feature = "server")]
pub use self::acceptor::TlsAcceptor;
pub use self::certificates::{PemFile, crypto_provider};
use self::certificates::{PemFiles, RustlsConfigs};
pub use self::error::TlsConfigError;
use self::error::connection_error;
pub(crate) use self::session::TlsSession;
use crate::settings::{SettingValue, ValueError};
use crate::tcp::{self, TcpStream};
use crate::{Stream, clock, reload};

/// The reply to a RESP client without TLS.
pub const RESP_REFUSAL: &str = "-ERR this port requires TLS\r\n";

/// The TLS settings of a client or a server. All files are in PEM format.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// The certificates of the trusted CAs. Without this file a client trusts those of the system.
    pub ca_cert_file: Option<PathBuf>,
    /// The certificate of this side, followed by those of intermediate CAs.
    pub cert_file: Option<PathBuf>,
    /// The private key of `cert_file`, unencrypted.
    pub key_file: Option<PathBuf>,
    /// The name for which the certificates of all servers must be valid; by default the host in the address of each.
    pub server_name: Option<String>,
}

/// The TLS settings that only servers have.
#[derive(Debug, Clone, Default)]
pub struct TlsServerOptions {
    /// Whether clients need a certificate.
    pub client_auth: ClientAuth,
    /// Accepts plaintext too, and falls back to it for nodes without TLS.
    pub allow_plaintext: bool,
    /// The `host:port` at which other nodes reach this server, if it is known. The certificate must be valid for it.
    pub address: Option<String>,
}

/// Calls [`TlsContext::server`] with the `tls_*` fields of a configuration, and with [`TlsServerOptions::address`].
#[macro_export]
macro_rules! load_server_tls {
    ($config:ident, $address:expr) => {
        $crate::tls::TlsContext::server(
            $crate::tls::TlsOptions {
                ca_cert_file: $config.tls_ca_cert_file.clone(),
                cert_file: $config.tls_cert_file.clone(),
                key_file: $config.tls_key_file.clone(),
                server_name: $config.tls_server_name.clone(),
            },
            $crate::tls::TlsServerOptions {
                client_auth: $config.tls_auth_clients,
                allow_plaintext: $config.tls_allow_plaintext,
                address: $address,
            },
        )
    };
}

/// The values of `tls-auth-clients`, from the weakest to the strictest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ClientAuth {
    /// Clients are not asked for a certificate.
    #[default]
    No,
    /// A client needs no certificate, but one that it presents must be valid.
    Optional,
    /// A client needs a valid certificate.
    Required,
}

impl ClientAuth {
    /// Parses `no`, `optional` or `yes`, or a boolean of TOML.
    pub fn parse(text: &str) -> Result<Self, ValueError> {
        match crate::settings::boolean(text) {
            Ok(true) => Ok(Self::Required),
            Ok(false) => Ok(Self::No),
            Err(_) if text.eq_ignore_ascii_case("optional") => Ok(Self::Optional),
            Err(_) => Err(ValueError::NotOneOf("no, yes, optional".to_owned())),
        }
    }
}

impl SettingValue for ClientAuth {
    fn to_text(&self) -> String {
        let text = match self {
            Self::No => "no",
            Self::Optional => "optional",
            Self::Required => "yes",
        };
        text.to_owned()
    }
}

impl TlsOptions {
    /// Returns the name for which the certificate of the server at `address` ("host:port") must be valid.
    fn name_of(&self, address: &str) -> Result<ServerName<'static>, TlsConfigError> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let name = self.server_name.as_deref().unwrap_or(host.trim_matches(['[', ']']));
        ServerName::try_from(name.to_owned())
            .map_err(|_| TlsConfigError::InvalidServerName(name.to_owned()))
    }
}

/// Loaded certificates, which clones share. The default value means no TLS.
///
/// A thread reads the files every second, until the last clone is dropped. New connections use the latest files that were usable.
#[derive(Clone, Default)]
pub struct TlsContext(Option<Arc<TlsState>>);

struct TlsState {
    options: TlsOptions,
    server: Option<TlsServerOptions>,
    configs: Mutex<Arc<RustlsConfigs>>,
    has_reload_failed: AtomicBool,
}

impl fmt::Debug for TlsContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TlsContext").field(&self.0.as_ref().map(|state| &state.options)).finish()
    }
}

impl TlsContext {
    /// Loads the files of a client. It always uses TLS, also with default options.
    ///
    /// # Errors
    /// When a file cannot be read or used.
    pub fn client(options: TlsOptions) -> Result<Self, TlsConfigError> {
        Self::load(options, None)
    }

    /// Loads the files of a server. It has no TLS if no option asks for it.
    ///
    /// # Errors
    /// When a file is missing or cannot be used, or other nodes would reject the certificate.
    pub fn server(options: TlsOptions, server: TlsServerOptions) -> Result<Self, TlsConfigError> {
        if options == TlsOptions::default() && server.client_auth == ClientAuth::No {
            return Ok(Self::default());
        }
        if [&options.cert_file, &options.key_file, &options.ca_cert_file].contains(&&None) {
            return Err(TlsConfigError::IncompleteServerFiles);
        }
        Self::load(options, Some(server))
    }

    fn load(options: TlsOptions, server: Option<TlsServerOptions>) -> Result<Self, TlsConfigError> {
        let files = PemFiles::read(&options)?;
        let configs = Mutex::new(Arc::new(files.verify_and_configure(&options, server.as_ref())?));
        let state =
            Arc::new(TlsState { options, server, configs, has_reload_failed: false.into() });
        let failure = "cannot reload the TLS certificates, so the previous ones stay in use";
        reload::spawn("annulet-tls", failure, &state, reloader(files)).map_err(|error| {
            let reason = format!("cannot start the thread that reloads certificates: {error}");
            TlsConfigError::Internal(reason)
        })?;
        Ok(Self(Some(state)))
    }

    /// Returns whether connections use TLS.
    pub fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Returns when the certificate in use or an intermediate one expires, in Unix seconds; `None` except for a server with TLS.
    pub fn expires_at_s(&self) -> Option<u64> {
        Some(self.configs()?.server.as_ref()?.not_after_s)
    }

    /// Returns whether the files are unusable now, so that earlier ones are still in use.
    pub fn has_reload_failed(&self) -> bool {
        self.0.as_ref().is_some_and(|state| state.has_reload_failed.load(Ordering::Relaxed))
    }

    /// Connects to `address` ("host:port") and performs the handshake, each within `timeout`.
    ///
    /// # Errors
    /// Those of [`tcp::connect`] and [`Self::handshake`].
    pub async fn connect(&self, address: &str, timeout: Duration) -> io::Result<Stream> {
        let tcp = tcp::connect(address, timeout).await?;
        tokio::time::timeout(timeout, self.handshake(address, tcp)).await.map_err(|_| {
            let text = format!("no TLS handshake within {timeout:?}; check that the port has TLS");
            io::Error::new(io::ErrorKind::TimedOut, text)
        })?
    }

    /// Performs the client's side of the handshake on a new connection to `address` ("host:port"), without a timeout.
    ///
    /// # Errors
    /// `PermissionDenied` when the server has no TLS or no valid certificate. If it rejects the certificate of this side, the
    /// first read may return that error instead.
    pub async fn handshake(&self, address: &str, mut tcp: TcpStream) -> io::Result<Stream> {
        let (Some(state), Some(configs)) = (&self.0, self.configs()) else {
            return Ok(Stream::plaintext(tcp));
        };
        let name =
            state.options.name_of(address).map_err(|it| io::Error::new(PermissionDenied, it))?;
        let mut session = ClientConnection::new(Arc::clone(&configs.client), name)
            .map(|connection| TlsSession::new(connection.into()))
            .map_err(connection_error)?;
        let peer = tcp.peer_addr()?;
        session.send_queued(&mut tcp).await?;
        if let Err(error) = session.receive(&mut tcp).await {
            // A node without TLS closes the connection at the first byte. A bad certificate never leads to the fallback.
            if !matches!(error.kind(), UnexpectedEof | ConnectionReset) {
                return Err(error);
            } else if !self.server_options().is_some_and(|it| it.allow_plaintext) {
                let text =
                    "it closed the connection at the TLS handshake; check that the port has TLS";
                return Err(io::Error::new(PermissionDenied, text));
            }
            let tcp = TcpStream::connect(peer).await?;
            return tcp::tune(&tcp).map(|()| Stream::plaintext(tcp));
        }
        loop {
            let processed = session.connection.process_new_packets();
            let sent = session.send_queued(&mut tcp).await;
            processed.map_err(connection_error).and(sent)?;
            if !session.connection.is_handshaking() {
                return Ok(Stream { tcp, tls: Some(session) });
            }
            session.receive(&mut tcp).await?;
        }
    }

    fn server_options(&self) -> Option<&TlsServerOptions> {
        self.0.as_ref()?.server.as_ref()
    }

    fn configs(&self) -> Option<Arc<RustlsConfigs>> {
        Some(Arc::clone(&self.0.as_ref()?.configs.lock().unwrap_or_else(PoisonError::into_inner)))
    }
}

/// Returns a function that replaces the configurations if the files differ from those in use. Comparing their content also notices
/// a swapped symbolic link. Rejected files are tried again, because a certificate may become valid later.
fn reloader(mut in_use: PemFiles) -> impl FnMut(Arc<TlsState>) -> Result<(), TlsConfigError> {
    let mut was_expired = false;
    move |state| {
        let reloaded = PemFiles::read(&state.options).and_then(|files| {
            if files != in_use {
                let configs = files.verify_and_configure(&state.options, state.server.as_ref())?;
                *state.configs.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(configs);
                in_use = files;
                tracing::info!("reloaded the TLS certificates");
            }
            Ok(())
        });
        state.has_reload_failed.store(reloaded.is_err(), Ordering::Relaxed);
        let expires_at_s = TlsContext(Some(state)).expires_at_s();
        let is_expired = expires_at_s.is_some_and(|it| it < clock::unix_millis() / 1000);
        if is_expired && !was_expired {
            tracing::error!(
                "the TLS certificate has expired, so new connections and drains fail; replace its files, and do not restart the process before"
            );
        }
        was_expired = is_expired;
        reloaded
    }
}
