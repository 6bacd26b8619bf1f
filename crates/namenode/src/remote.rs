//! What the clients of etcd and of the Kubernetes API have in common.

use std::time::Duration;

use annulet_net::tls::{PemFile, TlsConfigError, crypto_provider};
use rustls::pki_types::CertificateDer;
use ureq::Agent;
use ureq::tls::{Certificate, ClientCert, RootCerts, TlsConfig};

/// Why a request to etcd or to the Kubernetes API has failed. It may have run nevertheless, or may still run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RemoteError {
    /// The server cannot be reached or cannot serve now.
    #[error("{0}")]
    Unavailable(String),
    /// The settings do not fit the server: credentials, permissions, certificates or the protocol.
    #[error("{0}")]
    Misconfigured(String),
}

/// Returns an HTTP client that uses no proxy, follows no redirect, and takes any status for a response.
pub(crate) fn http_agent(timeout: Duration, tls: TlsConfig) -> Agent {
    Agent::config_builder()
        .timeout_global(Some(timeout))
        .http_status_as_error(false)
        .max_redirects(0)
        .proxy(None)
        .tls_config(tls)
        .build()
        .into()
}

/// Returns the TLS configuration of a client that trusts the authorities in `roots`.
pub(crate) fn tls_trusting(
    roots: &PemFile,
    client_cert: Option<ClientCert>,
) -> Result<TlsConfig, TlsConfigError> {
    let roots = RootCerts::new_with_certs(&http_certificates(&roots.certificates()?));
    let builder = TlsConfig::builder().unversioned_rustls_crypto_provider(crypto_provider());
    Ok(builder.root_certs(roots).client_cert(client_cert).build())
}

/// Converts certificates to the type of the HTTP client.
pub(crate) fn http_certificates(chain: &[CertificateDer<'_>]) -> Vec<Certificate<'static>> {
    chain.iter().map(|it| Certificate::from_der(it).to_owned()).collect()
}
