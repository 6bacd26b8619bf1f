//! Errors of TLS, worded for operators.

use std::{fmt, io};

use rustls::{AlertDescription, CertificateError, Error};

/// Why TLS settings or their files cannot be used. The text names the file and says what to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TlsConfigError(pub(super) String);

impl fmt::Display for TlsConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for TlsConfigError {}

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
