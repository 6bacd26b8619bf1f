//! Errors of TLS, worded for operators.

use std::io;
use std::path::PathBuf;

use rustls::{AlertDescription, CertificateError, Error};

/// Why TLS settings or their files cannot be used. The text names the file and says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsConfigError {
    /// A server has some TLS settings, but not all three files.
    #[error(
        "a server with TLS needs all of --tls-cert-file, --tls-key-file and --tls-ca-cert-file"
    )]
    IncompleteServerFiles,
    /// A client has a certificate without a key, or a key without a certificate.
    #[error("set both the TLS certificate file and the TLS key file, or neither")]
    IncompleteClientFiles,
    /// No certificate can be valid for this server name.
    #[error("the TLS server name {0:?} is neither a DNS name nor an IP address")]
    InvalidServerName(String),
    /// No CA file is set, and the system has no trusted CAs.
    #[error("this system has no CA certificates; name a TLS CA file")]
    NoSystemRoots,
    /// A file cannot be read.
    #[error("cannot read the {what} file {path:?}: {reason}")]
    Unreadable {
        /// What the file is for, such as "TLS key".
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// This file has no certificate.
    #[error("{0:?} is incomplete, or has no certificate in PEM format")]
    NoCertificate(PathBuf),
    /// This file has no private key.
    #[error("{0:?} has no unencrypted private key in PEM format")]
    NoKey(PathBuf),
    /// The key in this file has an algorithm or a size that is not supported.
    #[error(
        "the key in {0:?} is not supported; use RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519"
    )]
    UnsupportedKey(PathBuf),
    /// The private key belongs to another certificate.
    #[error("the key in {key_path:?} does not match the first certificate in {cert_path:?}")]
    KeyMismatch {
        /// The file with the key.
        key_path: PathBuf,
        /// The file with the certificate.
        cert_path: PathBuf,
    },
    /// A certificate in the CA file is invalid.
    #[error("a certificate in {path:?} {fault}")]
    InvalidCaCertificate {
        /// The CA file.
        path: PathBuf,
        /// What is wrong, as the rest of the sentence.
        fault: String,
    },
    /// The certificate of this side is invalid, or other nodes would reject it.
    #[error("the certificate in {path:?} {fault}")]
    InvalidCertificate {
        /// The file with the certificate.
        path: PathBuf,
        /// What is wrong, as the rest of the sentence.
        fault: String,
    },
    /// TLS cannot be set up for a reason other than the settings. For example, a thread cannot be started.
    #[error("{0}")]
    Internal(String),
}

/// Returns the error of a connection, with the kind `PermissionDenied`.
pub(super) fn connection_error(error: Error) -> io::Error {
    use AlertDescription as Alert;
    let reason = match &error {
        Error::InvalidCertificate(_) => format!("its certificate {}", certificate_fault(&error)),
        Error::NoCertificatesPresented => {
            "it has no client certificate, which tls-auth-clients requires".to_owned()
        }
        Error::AlertReceived(Alert::CertificateRequired) => {
            "it requires a client certificate; set a certificate file and a key file".to_owned()
        }
        Error::AlertReceived(
            alert @ (Alert::BadCertificate
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::DecryptError
            | Alert::UnknownCA
            | Alert::UnsupportedCertificate),
        ) => format!("it has rejected our certificate ({alert:?})"),
        _ => error.to_string(),
    };
    io::Error::new(io::ErrorKind::PermissionDenied, format!("TLS: {reason}"))
}

/// Returns the rest of a sentence that begins with "the certificate". It has no current time, so repeated errors are equal.
pub(super) fn certificate_fault(error: &Error) -> String {
    let Error::InvalidCertificate(fault) = error else { return format!("cannot be used: {error}") };
    match fault {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "has expired; renew it".to_owned()
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "is not valid yet; check the clocks".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "is not issued by a trusted CA; check the CA file, and that the certificate file has the intermediate ones".to_owned()
        }
        CertificateError::NotValidForNameContext { expected, .. } => format!(
            "is not valid for the name {}; add that to its subjectAltName, or set the TLS server name to one that is there",
            expected.to_str()
        ),
        CertificateError::Other(fault) => format!(
            "is invalid ({fault}); it must be X.509 version 3, with basicConstraints=CA:FALSE"
        ),
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "has an unsupported signature; its CA must use RSA, P-256, P-384 or Ed25519, and not SHA-1".to_owned()
        }
        _ => format!("is invalid: {fault}"),
    }
}
