//! Issues the certificates of a cluster: those of `annulet init`, and those that `annulet server` makes for etcd.

use std::fmt::Display;
use std::path::Path;
use std::time::Duration;

use annulet_net::text_file::{self, TextKind};
use annulet_net::{clock, random};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};

use crate::error::{CliError, CliResult};

/// For how many days the certificate of the nodes is valid. Apple's systems refuse more than 825 days.
pub(crate) const NODE_DAYS: u64 = 730;
/// For how many days the certificates are valid that nobody has to renew.
pub(crate) const PERMANENT_DAYS: u64 = 36_500;

/// A private key, which can also act as a certificate authority (CA).
pub(crate) struct CertificateKey(KeyPair);

impl CertificateKey {
    /// Creates a key on the curve P-256.
    pub(crate) fn generate() -> CliResult<Self> {
        KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map(Self).map_err(failed)
    }

    /// Reads a key in PEM format. The error names the file.
    pub(crate) fn read(path: &Path) -> Result<Self, String> {
        let unusable = |reason: &dyn Display| format!("cannot use {}: {reason}", path.display());
        let pem = text_file::read(path, TextKind::Pem).map_err(|error| unusable(&error))?;
        KeyPair::from_pem(&pem)
            .map(Self)
            .map_err(|_| unusable(&"it is not a private key in PKCS #8"))
    }

    pub(crate) fn to_pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// Returns a certificate of the CA that has this key. All such certificates have the same name, so each of them verifies
    /// whatever [`Self::issue`] returns.
    pub(crate) fn ca_certificate(&self) -> CliResult<String> {
        Ok(ca_parameters().self_signed(&self.0).map_err(failed)?.pem())
    }

    /// Returns a certificate of this CA for the key `subject`, with which a process can be a server and a client.
    pub(crate) fn issue(&self, subject: &Self, names: Vec<String>, days: u64) -> CliResult<String> {
        let mut parameters = CertificateParams::new(names).map_err(failed)?;
        set_identity_and_validity(&mut parameters, "annulet", days);
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::new(ca_parameters(), &self.0);
        Ok(parameters.signed_by(&subject.0, &issuer).map_err(failed)?.pem())
    }
}

fn ca_parameters() -> CertificateParams {
    let mut parameters = CertificateParams::default();
    set_identity_and_validity(&mut parameters, "annulet CA", PERMANENT_DAYS);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    parameters
}

fn set_identity_and_validity(parameters: &mut CertificateParams, organization: &str, days: u64) {
    const DAY_S: u64 = 86_400;
    // rcgen would derive the serial number from the key, which a renewal keeps. The first byte keeps the number positive.
    parameters.serial_number = Some([&[1], &random::u128().to_be_bytes()[..]].concat().into());
    // There is no common name, because etcd's JSON gateway may refuse a client certificate with one.
    parameters.distinguished_name = DistinguishedName::new();
    parameters.distinguished_name.push(DnType::OrganizationName, organization);
    let now = rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(clock::unix_millis() / 1000);
    parameters.not_after = now + Duration::from_secs(days * DAY_S);
    // The clock of another machine may be behind. Permanent certificates keep rcgen's start in 1975.
    if days < PERMANENT_DAYS {
        parameters.not_before = now - Duration::from_secs(DAY_S);
    }
}

fn failed(error: rcgen::Error) -> CliError {
    CliError::Failed(format!("cannot create a certificate: {error}"))
}
