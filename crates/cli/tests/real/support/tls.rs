//! Certificates for tests, and which ports the tests' client reaches with TLS.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::client::WantsClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};

use super::cluster::Variable;

/// Gives every process of a cluster the certificate `node`, and makes the tests' client use TLS.
pub(crate) const TLS: [Variable; 3] = [
    ("ANNULET_TLS_CA_CERT_FILE", "ca.crt"),
    ("ANNULET_TLS_CERT_FILE", "node.crt"),
    ("ANNULET_TLS_KEY_FILE", "node.key"),
];

/// The ports of the clusters with TLS, each with the configuration of its clients.
static TLS_PORTS: Mutex<Vec<(Range<u16>, Arc<ClientConfig>)>> = Mutex::new(Vec::new());

/// A CA that writes its certificates to a directory.
pub(crate) struct CertificateAuthority {
    directory: PathBuf,
    issuer: CertifiedIssuer<'static, KeyPair>,
}

impl CertificateAuthority {
    /// Creates a CA and writes `NAME.crt`.
    pub(crate) fn new(directory: &Path, name: &str) -> Self {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().expect("a key"))
            .expect("a CA");
        std::fs::write(directory.join(format!("{name}.crt")), issuer.pem()).expect("a file");
        Self { directory: directory.to_owned(), issuer }
    }

    /// Writes `NAME.crt` and `NAME.key` for `host`, valid until `year` begins.
    pub(crate) fn issue(&self, name: &str, host: &str, year: i32) {
        let mut params = CertificateParams::new([host.to_owned()]).expect("a host");
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &self.issuer).expect("a certificate");
        for (extension, pem) in [("crt", certificate.pem()), ("key", key.serialize_pem())] {
            std::fs::write(self.directory.join(format!("{name}.{extension}")), pem)
                .expect("a file");
        }
    }

    /// Returns the configuration of a client that trusts this CA, and presents the certificate with this name.
    pub(crate) fn client_config(&self, name: Option<&str>) -> Arc<ClientConfig> {
        let builder = trusting(self.issuer.der().clone());
        let Some(name) = name else { return Arc::new(builder.with_no_client_auth()) };
        let path = |extension| self.directory.join(format!("{name}.{extension}"));
        let certificate = CertificateDer::from_pem_file(path("crt")).expect("a certificate");
        let key = PrivateKeyDer::from_pem_file(path("key")).expect("a key");
        Arc::new(builder.with_client_auth_cert(vec![certificate], key).expect("a pair"))
    }
}

/// Begins the configuration of a client that trusts this CA.
pub(crate) fn trusting(ca: CertificateDer<'_>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    let mut roots = RootCertStore::empty();
    roots.add(ca).expect("a CA");
    ClientConfig::builder_with_provider(annulet_net::tls::crypto_provider())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
}

/// Sets how the tests' client connects to `ports`; `None`: without TLS.
pub(super) fn set_client_config(ports: Range<u16>, config: Option<Arc<ClientConfig>>) {
    let mut all = TLS_PORTS.lock().expect("not poisoned");
    all.retain(|(known, _)| *known != ports);
    all.extend(config.map(|config| (ports, config)));
}

/// Returns how the tests' client connects to `port`; `None`: without TLS.
pub(super) fn client_config(port: u16) -> Option<Arc<ClientConfig>> {
    let all = TLS_PORTS.lock().expect("not poisoned");
    all.iter().find(|(ports, _)| ports.contains(&port)).map(|(_, config)| Arc::clone(config))
}
