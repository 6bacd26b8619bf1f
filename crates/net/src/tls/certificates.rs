//! Reads and checks PEM files, and builds rustls's configurations from them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, RootCertStore, ServerConfig};

use super::error::certificate_fault;
use super::{ClientAuth, TlsConfigError, TlsOptions, TlsServerOptions};
use crate::text_file::{self, TextKind};

/// The latest time that X.509 can express, in Unix seconds.
const NOT_AFTER_S_MAX: u64 = 253_402_300_799;

/// Returns the cryptographic algorithms for all uses of rustls.
#[allow(
    deprecated,
    reason = "the other provider takes minutes to compile (docs/internals/configuration.md#tls)"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The content of the files that [`TlsOptions`] name.
#[derive(PartialEq, Eq)]
pub(super) struct PemFiles {
    ca_cert: Option<PemFile>,
    cert: Option<PemFile>,
    key: Option<PemFile>,
}

/// The content of a file with certificates or a private key.
#[derive(PartialEq, Eq)]
pub struct PemFile {
    path: PathBuf,
    bytes: Vec<u8>,
}

/// The configurations for one version of the files.
pub(super) struct RustlsConfigs {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Option<ServerConfigs>,
}

pub(super) struct ServerConfigs {
    pub(super) resp: Arc<ServerConfig>,
    /// Never requires a client certificate, because health probes have none.
    pub(super) http: Arc<ServerConfig>,
    /// When the first certificate of the chain expires, in Unix seconds.
    pub(super) not_after_s: u64,
}

impl PemFiles {
    pub(super) fn read(options: &TlsOptions) -> Result<Self, TlsConfigError> {
        let read = |what: &'static str, path: &Option<PathBuf>| {
            path.as_deref().map(|path| PemFile::read(what, path)).transpose()
        };
        Ok(Self {
            ca_cert: read("TLS CA", &options.ca_cert_file)?,
            cert: read("TLS certificate", &options.cert_file)?,
            key: read("TLS key", &options.key_file)?,
        })
    }

    /// Builds the configurations. A server's certificate must pass the checks that other nodes will make: a node that
    /// can connect to others but cannot be reached would get slots and not serve them.
    pub(super) fn verify_and_configure(
        &self,
        options: &TlsOptions,
        server: Option<&TlsServerOptions>,
    ) -> Result<RustlsConfigs, TlsConfigError> {
        let roots = Arc::new(self.roots()?);
        let verifier =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), crypto_provider())
                .build()
                .map_err(|_| TlsConfigError::NoSystemRoots)?;
        let identity = match (&self.cert, &self.key) {
            (Some(cert), Some(key)) => Some((&cert.path, Arc::new(cert.with_key(key)?))),
            (None, None) => None,
            _ => return Err(TlsConfigError::IncompleteClientFiles),
        };
        let resolver = |key: &Arc<CertifiedKey>| Arc::new(SingleCertAndKey::from(Arc::clone(key)));
        let builder = ClientConfig::builder_with_provider(crypto_provider())
            .with_safe_default_protocol_versions()
            .map_err(internal)?
            .with_webpki_verifier(Arc::clone(&verifier));
        let mut client = match &identity {
            Some((_, key)) => builder.with_client_cert_resolver(resolver(key)),
            None => builder.with_no_client_auth(),
        };
        client.resumption = Resumption::disabled();
        let client = Arc::new(client);
        let (Some(server), Some((path, key))) = (server, identity) else {
            return Ok(RustlsConfigs { client, server: None });
        };

        let invalid = |fault| TlsConfigError::InvalidCertificate { path: path.clone(), fault };
        let leaf = &key.cert[0];
        let intermediates = &key.cert[1..];
        let is_name_known = server.address.is_some() || options.server_name.is_some();
        let name = options.name_of(server.address.as_deref().unwrap_or("localhost"))?;
        let verify_at = |seconds| {
            let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds));
            match verifier.verify_server_cert(leaf, intermediates, &name, &[], time) {
                // The name is checked last.
                Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                    ..
                })) if !is_name_known => Ok(()),
                result => result.map(drop),
            }
        };
        let mut not_after_s = UnixTime::now().as_secs();
        let mut expired_s = NOT_AFTER_S_MAX + 1;
        verify_at(not_after_s).map_err(|error| invalid(certificate_fault(&error)))?;
        // A binary search covers the intermediate certificates too, and saves a second X.509 parser.
        while not_after_s + 1 < expired_s {
            match not_after_s.midpoint(expired_s) {
                middle if verify_at(middle).is_ok() => not_after_s = middle,
                middle => expired_s = middle,
            }
        }
        let server_config = |auth: ClientAuth| {
            let builder =
                WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), crypto_provider());
            let verifier = match auth {
                ClientAuth::No => Ok(WebPkiClientVerifier::no_client_auth()),
                ClientAuth::Optional => builder.allow_unauthenticated().build(),
                ClientAuth::Required => builder.build(),
            };
            let verifier = verifier.map_err(internal)?;
            if auth != ClientAuth::No {
                let note = "; with tls-auth-clients, nodes use it as a client certificate too";
                verifier
                    .verify_client_cert(leaf, intermediates, UnixTime::now())
                    .map_err(|error| invalid(certificate_fault(&error) + note))?;
            }
            let mut config = ServerConfig::builder_with_provider(crypto_provider())
                .with_safe_default_protocol_versions()
                .map_err(internal)?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(resolver(&key));
            // A resumed session would skip the check of the client's certificate. And a client that closes with unread tickets
            // resets the connection, which can destroy its last requests.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
            Ok::<_, TlsConfigError>(Arc::new(config))
        };
        let resp = server_config(server.client_auth)?;
        let http = server_config(server.client_auth.min(ClientAuth::Optional))?;
        Ok(RustlsConfigs { client, server: Some(ServerConfigs { resp, http, not_after_s }) })
    }

    /// Returns the trusted CAs: those of the CA file, or else those of the system.
    fn roots(&self) -> Result<RootCertStore, TlsConfigError> {
        let mut roots = RootCertStore::empty();
        let Some(file) = &self.ca_cert else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
            return Ok(roots);
        };
        for certificate in file.certificates()? {
            roots.add(certificate).map_err(|error| TlsConfigError::InvalidCaCertificate {
                path: file.path.clone(),
                fault: certificate_fault(&error),
            })?;
        }
        Ok(roots)
    }
}

impl PemFile {
    /// Reads a file. An error calls it "the `what` file".
    pub fn read(what: &'static str, path: &Path) -> Result<Self, TlsConfigError> {
        match text_file::read(path, TextKind::Pem) {
            Ok(text) => Ok(Self { path: path.to_owned(), bytes: text.into_bytes() }),
            Err(error) => Err(TlsConfigError::Unreadable {
                what,
                path: path.to_owned(),
                reason: error.to_string(),
            }),
        }
    }

    /// Returns the text of this file.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the certificates in this file: at least one.
    pub fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, TlsConfigError> {
        let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&self.bytes).collect();
        let found = parsed.ok().filter(|it| !it.is_empty());
        found.ok_or_else(|| TlsConfigError::NoCertificate(self.path.clone()))
    }

    /// Returns the certificate chain in this file with its private key.
    pub fn with_key(&self, key: &Self) -> Result<CertifiedKey, TlsConfigError> {
        let cert_path = self.path.clone();
        let key_path = key.path.clone();
        // The parser's error could quote a part of the key.
        let Ok(der) = PrivateKeyDer::from_pem_slice(&key.bytes) else {
            return Err(TlsConfigError::NoKey(key_path));
        };
        let certified = CertifiedKey::from_der(self.certificates()?, der, &crypto_provider());
        certified.map_err(|error| match error {
            Error::InconsistentKeys(_) => TlsConfigError::KeyMismatch { key_path, cert_path },
            Error::InvalidCertificate(_) => TlsConfigError::InvalidCertificate {
                path: cert_path,
                fault: certificate_fault(&error),
            },
            _ => TlsConfigError::UnsupportedKey(key_path),
        })
    }
}

fn internal(error: impl std::error::Error) -> TlsConfigError {
    TlsConfigError::Internal(error.to_string())
}
