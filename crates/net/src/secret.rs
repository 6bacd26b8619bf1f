//! The cluster secret, and the handshake by which two processes prove that they know it without sending it.
//!
//! ```text
//! caller                                        callee
//! CHALLENGE caller-nonce                 ->
//!                                        <-     CHALLENGE callee-nonce
//! PROVE identity caller-proof            ->
//!                                        <-     PROVED callee-proof
//! ```
//! A proof is the HMAC-SHA256, under the secret, of the side, both nonces and the caller's identity: it is valid for
//! one connection, one direction and one identity. A caller without a proof gets `REFUSED reason` instead.
//!
//! Both sides are state machines without I/O, so that the control link, the node link and the client library can use
//! them.

#[cfg(feature = "server")]
pub mod default_file;

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use annulet_resp::{Args, write_request};
use bytes::BytesMut;
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::random;
use crate::text_file::{self, TextKind};

/// The least length of a secret: a shorter one could be guessed from a proof that was overheard.
pub const SECRET_BYTES_MIN: usize = 16;
/// The longest identity that is accepted.
const IDENTITY_BYTES_MAX: usize = 1024;
/// The identity of watchers and administrators.
pub const CLIENT_IDENTITY: &str = "client";

/// HMAC rounds that derive a key from a password, so that guessing passwords is slow.
const PASSWORD_ROUNDS: u32 = 100_000;
/// Separates these keys from those that other programs derive from the same password.
const PASSWORD_SALT: &[u8] = b"annulet cluster secret from requirepass";

/// The cluster secret, which all processes of a cluster share. Cheap to clone; never shown.
///
/// For a rotation it may have several lines. A process proves the first one, and accepts all.
#[derive(Clone)]
pub struct Secret(Arc<Mutex<Vec<SecretKey>>>);

impl PartialEq for Secret {
    fn eq(&self, other: &Self) -> bool {
        self.keys() == other.keys()
    }
}

impl Eq for Secret {}

/// One line of a [`Secret`].
#[derive(Clone, PartialEq, Eq)]
struct SecretKey {
    /// The text that can be sent instead of a proof.
    text: Arc<[u8]>,
    /// The key of the proofs.
    key: Arc<[u8]>,
    /// Whether the line is a comment, which proves nothing. It is kept for [`Secret::recognized_fingerprints`].
    is_comment: bool,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(...)")
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(...)")
    }
}

/// The error for a secret that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SecretError {
    /// The secret is too short.
    #[error(
        "the cluster secret is shorter than {SECRET_BYTES_MIN} bytes; make one with \"openssl rand -hex 32\""
    )]
    Short,
    /// The file cannot be read.
    #[error("secret_file = {path:?} cannot be read: {reason}")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        reason: String,
    },
    /// No secret is set, and the default file cannot be created. The text has the reason for each directory.
    #[error(
        "cannot create a cluster secret ({0}); set HOME to a directory that this user owns, or give all processes of the cluster the same secret_file (or ANNULET_SECRET)"
    )]
    NoDefault(String),
    /// Other users have access to this file with the default secret.
    #[error(
        "other users have access to the cluster secret in {0:?}; delete the file to get a new secret, or run \"chmod 600\" on it"
    )]
    Exposed(PathBuf),
}

impl Secret {
    /// Creates a secret from its text. Empty lines, comments, and blanks and byte order marks around each line are ignored.
    ///
    /// # Errors
    /// When it is empty, or a line has less than [`SECRET_BYTES_MIN`] bytes.
    pub fn new(text: &str) -> Result<Self, SecretError> {
        let is_blank = |it: char| it.is_whitespace() || it == '\u{feff}';
        let lines = text.lines().map(|line| line.trim_matches(is_blank));
        let keys = lines.filter(|line| !line.is_empty()).map(|line| SecretKey {
            text: line.as_bytes().into(),
            key: line.as_bytes().into(),
            // A comment could be guessed. A generated secret may begin with `#` too, but has no blank.
            is_comment: line.starts_with('#') && line.contains(is_blank),
        });
        let secret = Self(Arc::new(Mutex::new(keys.collect())));
        match secret.keys().iter().map(|it| it.text.len()).min() {
            Some(SECRET_BYTES_MIN..) => Ok(secret),
            _ => Err(SecretError::Short),
        }
    }

    /// Derives a secret from a client password, as earlier releases did. It only serves to recognize their stores. Takes some 10 ms.
    pub fn from_password(password: &str) -> Self {
        // One block of PBKDF2 (RFC 8018).
        let keyed = Hmac::<Sha256>::new_from_slice(password.as_bytes())
            .expect("a key of any length is good");
        let next = |last: &[&[u8]]| {
            let mut mac = keyed.clone();
            last.iter().for_each(|part| mac.update(part));
            mac.finalize().into_bytes()
        };
        let mut last = next(&[PASSWORD_SALT, &1_u32.to_be_bytes()]);
        let mut key = last;
        for _ in 1..PASSWORD_ROUNDS {
            last = next(&[&last]);
            key.iter_mut().zip(&last).for_each(|(key, last)| *key ^= last);
        }
        Self(Arc::new(Mutex::new(vec![SecretKey {
            text: password.as_bytes().into(),
            key: key.as_slice().into(),
            is_comment: false,
        }])))
    }

    /// Reads a secret from a file. A thread reads a regular file again every second, until the last clone is dropped.
    ///
    /// # Errors
    /// When the file cannot be read, or the secret is too short.
    pub fn from_file(path: &Path) -> Result<Self, SecretError> {
        warn_if_others_can_read(path);
        let secret = Self::read(path)?;
        if path.is_file() {
            let owned_path = path.to_owned();
            let reload = move |keys| reload_on_change(&Self(keys), &owned_path);
            let failure = "cannot reload the cluster secret, so the previous one stays in use";
            crate::reload::spawn("annulet-secret", failure, &secret.0, reload).map_err(
                |error| SecretError::Unreadable {
                    path: path.to_owned(),
                    reason: error.to_string(),
                },
            )?;
        }
        Ok(secret)
    }

    fn read(path: &Path) -> Result<Self, SecretError> {
        let text = text_file::read(path, TextKind::Credential).map_err(|error| {
            SecretError::Unreadable { path: path.to_owned(), reason: error.to_string() }
        })?;
        Self::new(&text)
    }

    /// Compares a text with each line of the secret, in constant time.
    pub fn is(&self, text: &[u8]) -> bool {
        self.keys().iter().any(|it| constant_time_eq(&it.text, text))
    }

    /// Returns for each line a value by which two processes can tell whether they have the same secret, without showing it.
    pub fn fingerprints(&self, salt: &str) -> Vec<String> {
        self.keys().iter().map(|it| it.fingerprint(salt)).collect()
    }

    /// Returns the [fingerprints](Self::fingerprints), and those that earlier releases may have stored for the same text.
    /// Those releases took a comment for a secret, and a byte order mark for a part of the secret.
    pub fn recognized_fingerprints(&self, salt: &str) -> Vec<String> {
        let with_and_without_mark = |line: SecretKey| {
            let key = ["\u{feff}".as_bytes(), &line.key].concat().into();
            [line.fingerprint(salt), SecretKey { key, ..line }.fingerprint(salt)]
        };
        self.lines().into_iter().flat_map(with_and_without_mark).collect()
    }

    /// Returns the lines that are not comments: at least one.
    fn keys(&self) -> Vec<SecretKey> {
        self.lines().into_iter().filter(|line| !line.is_comment).collect()
    }

    fn lines(&self) -> Vec<SecretKey> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

fn reload_on_change(secret: &Secret, path: &Path) -> Result<(), SecretError> {
    let new = Secret::read(path)?;
    if new != *secret {
        *secret.0.lock().unwrap_or_else(PoisonError::into_inner) = new.lines();
        tracing::info!(lines = new.keys().len(), "reloaded the cluster secret");
    }
    Ok(())
}

impl SecretKey {
    fn fingerprint(&self, salt: &str) -> String {
        let mac = Hmac::<Sha256>::new_from_slice(&self.key).expect("a key of any length is good");
        // No proof begins like this: it has a length there.
        let bytes = mac.chain_update("fingerprint ").chain_update(salt).finalize().into_bytes();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn mac(&self, side: HandshakeRole, nonces: &NoncePair, identity: &[u8]) -> Hmac<Sha256> {
        let mut mac =
            Hmac::<Sha256>::new_from_slice(&self.key).expect("a key of any length is good");
        for part in [side.label(), nonces.caller.as_bytes(), nonces.callee.as_bytes(), identity] {
            mac.update(&(part.len() as u64).to_le_bytes());
            mac.update(part);
        }
        mac
    }

    fn proof(&self, side: HandshakeRole, nonces: &NoncePair, identity: &[u8]) -> String {
        let bytes = self.mac(side, nonces, identity).finalize().into_bytes();
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    fn accepts(
        &self,
        side: HandshakeRole,
        nonces: &NoncePair,
        identity: &[u8],
        proof: &[u8],
    ) -> bool {
        constant_time_eq(self.proof(side, nonces, identity).as_bytes(), proof)
    }
}

/// Compares two texts. The duration depends neither on the position of a difference nor on the lengths.
pub fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    Sha256::digest(a).ct_eq(&Sha256::digest(b)).into()
}

/// Returns whether `hash` is the SHA-256 of `password` in hexadecimal, in constant time.
pub fn is_hash_of(hash: &str, password: &[u8]) -> bool {
    let actual: String =
        Sha256::digest(password).iter().map(|byte| format!("{byte:02x}")).collect();
    constant_time_eq(hash.as_bytes(), actual.as_bytes())
}

/// Warns of a file that every user of the machine can read.
fn warn_if_others_can_read(path: &Path) {
    if let Some(mode) = mode_for_others(path) {
        tracing::warn!(
            "every user of this machine can read the cluster secret in {path:?} (mode {mode:04o}); run: chmod 600 {}",
            path.display()
        );
    }
}

/// Returns the mode of a file that every user can read; `None` for any other file.
fn mode_for_others(path: &Path) -> Option<u32> {
    let metadata = std::fs::metadata(path).ok()?;
    #[cfg(unix)]
    let mode = std::os::unix::fs::MetadataExt::mode(&metadata) & 0o7777;
    #[cfg(not(unix))]
    let mode = 0;
    (metadata.is_file() && mode & 0o004 != 0).then_some(mode)
}

/// Returns the identity of a node in the handshake. A process that has not joined yet has no cluster id.
pub fn node_identity(
    cluster_id: Option<&str>,
    id: impl fmt::Display,
    incarnation: impl fmt::Display,
) -> String {
    format!("{} {id} {incarnation}", cluster_id.unwrap_or("-"))
}

#[derive(Debug, Clone, Copy)]
enum HandshakeRole {
    Caller,
    Callee,
}

impl HandshakeRole {
    const fn label(self) -> &'static [u8] {
        match self {
            Self::Caller => b"annulet caller",
            Self::Callee => b"annulet callee",
        }
    }
}

/// The nonces of both sides, which make the proofs of each connection unique.
#[derive(Debug, Clone, Default)]
struct NoncePair {
    caller: String,
    callee: String,
}

fn nonce() -> String {
    format!("{:032x}", random::u128())
}

fn is_nonce(word: &[u8]) -> bool {
    word.len() == 32 && word.iter().all(u8::is_ascii_hexdigit)
}

/// Why a handshake has failed. The message never contains the secret, so both sides may show it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The caller has not proved the secret.
    #[error(
        "this cluster has a secret and the caller has not authenticated; give it the same secret_file or ANNULET_SECRET"
    )]
    NoProof,
    /// The caller has another secret than the callee.
    #[error("cluster secret mismatch; give both the same secret_file or ANNULET_SECRET")]
    WrongSecret,
    /// The caller acts under another identity than the one in its proof.
    #[error("the caller authenticated as {proven:?} but claims to be {claimed:?}")]
    WrongIdentity {
        /// The identity in the proof.
        proven: String,
        /// The identity under which the caller acts.
        claimed: String,
    },
    /// A frame of the other side is not what the handshake expects at this step.
    #[error("{0}")]
    UnexpectedFrame(&'static str),
    /// The callee's proof is wrong.
    #[error("the peer sent an invalid proof of the cluster secret")]
    InvalidProof,
    /// The callee has refused this side, and has sent this reason.
    #[error("{0}")]
    Refused(String),
}

/// The connecting side of the handshake.
#[derive(Debug)]
pub struct ClientHandshake {
    secret: SecretKey,
    identity: String,
    nonces: NoncePair,
}

impl ClientHandshake {
    /// Creates a caller with this identity.
    pub fn new(secret: Secret, identity: impl Into<String>) -> Self {
        let nonces = NoncePair { caller: nonce(), callee: String::new() };
        Self { secret: secret.keys().swap_remove(0), identity: identity.into(), nonces }
    }

    /// Returns the first frame to send.
    pub fn challenge(&self) -> [&str; 2] {
        ["CHALLENGE", &self.nonces.caller]
    }

    /// Returns the frame to send after the `answer` to the challenge.
    ///
    /// # Errors
    /// When the other side refuses, or is no process of a cluster with a secret.
    pub fn prove(&mut self, answer: &[&[u8]]) -> Result<[String; 3], HandshakeError> {
        match answer {
            [b"CHALLENGE", theirs] if is_nonce(theirs) => {
                self.nonces.callee = String::from_utf8_lossy(theirs).into_owned();
                let identity = self.identity.clone();
                let proof =
                    self.secret.proof(HandshakeRole::Caller, &self.nonces, identity.as_bytes());
                Ok(["PROVE".to_owned(), identity, proof])
            }
            _ => Err(refusal(answer)),
        }
    }

    /// Checks the `answer` that proves that the other side knows the secret too.
    ///
    /// # Errors
    /// When the other side refuses, or its proof is wrong.
    pub fn check(&self, answer: &[&[u8]]) -> Result<(), HandshakeError> {
        match answer {
            [b"PROVED", proof]
                if self.secret.accepts(
                    HandshakeRole::Callee,
                    &self.nonces,
                    self.identity.as_bytes(),
                    proof,
                ) =>
            {
                Ok(())
            }
            [b"PROVED", _] => Err(HandshakeError::InvalidProof),
            _ => Err(refusal(answer)),
        }
    }
}

fn refusal(answer: &[&[u8]]) -> HandshakeError {
    match answer {
        [b"REFUSED", reason] => {
            HandshakeError::Refused(String::from_utf8_lossy(reason).into_owned())
        }
        _ => HandshakeError::UnexpectedFrame(
            "unexpected handshake response; is the peer a process of this cluster?",
        ),
    }
}

/// The accepting side of the handshake: admits only callers that have proved the secret.
#[derive(Debug)]
pub struct ServerHandshake {
    secret: Secret,
    nonces: Option<NoncePair>,
    /// The identity that the caller has proved.
    proven: Option<String>,
}

impl ServerHandshake {
    /// Creates a handshake for `secret`.
    pub fn new(secret: Secret) -> Self {
        Self { secret, nonces: None, proven: None }
    }

    /// Whether the caller has proved the secret.
    pub fn is_authenticated(&self) -> bool {
        self.proven.is_some()
    }

    /// Whether the caller has proved the identity of a node.
    pub fn is_node(&self) -> bool {
        self.proven.as_deref().is_some_and(|identity| identity != CLIENT_IDENTITY)
    }

    /// Accepts the secret itself instead of a proof.
    ///
    /// # Errors
    /// When it is not the secret.
    pub fn try_password(&mut self, password: &[u8]) -> Result<(), HandshakeError> {
        if !self.secret.is(password) {
            return Err(HandshakeError::WrongSecret);
        }
        self.proven = Some(CLIENT_IDENTITY.to_owned());
        Ok(())
    }

    /// Checks that the caller may act as `identity`.
    ///
    /// # Errors
    /// When the caller has not proved this identity.
    pub fn admit(&self, identity: &str) -> Result<(), HandshakeError> {
        match &self.proven {
            Some(proven) if proven == identity => Ok(()),
            Some(proven) => Err(HandshakeError::WrongIdentity {
                proven: proven.clone(),
                claimed: identity.to_owned(),
            }),
            None => Err(HandshakeError::NoProof),
        }
    }

    /// Answers a frame of the handshake; `None` when it is another frame.
    ///
    /// # Errors
    /// When the caller is refused, with the reason. The connection must be closed after the answer.
    pub fn handle_frame(
        &mut self,
        args: Args<'_>,
        out: &mut BytesMut,
    ) -> Option<Result<(), HandshakeError>> {
        let answer = match args.name() {
            b"CHALLENGE" => self.challenged(args),
            b"PROVE" => self.proved(args),
            _ => return None,
        };
        Some(match answer {
            Ok([verb, word]) => {
                write_request(out, [verb.as_bytes(), word.as_bytes()]);
                Ok(())
            }
            Err(reason) => {
                write_request(out, [b"REFUSED".as_slice(), reason.to_string().as_bytes()]);
                Err(reason)
            }
        })
    }

    fn challenged(&mut self, args: Args<'_>) -> Result<[String; 2], HandshakeError> {
        let Some(theirs) = args.get(1).filter(|word| args.len() == 2 && is_nonce(word)) else {
            return Err(HandshakeError::UnexpectedFrame("CHALLENGE takes 32 hexadecimal digits"));
        };
        let caller = String::from_utf8_lossy(theirs).into_owned();
        let nonces = NoncePair { caller, callee: nonce() };
        let answer = ["CHALLENGE".to_owned(), nonces.callee.clone()];
        self.nonces = Some(nonces);
        Ok(answer)
    }

    fn proved(&mut self, args: Args<'_>) -> Result<[String; 2], HandshakeError> {
        // A nonce is valid for one try.
        let Some(nonces) = self.nonces.take() else {
            return Err(HandshakeError::UnexpectedFrame("PROVE without CHALLENGE"));
        };
        let identity = args.get(1).filter(|identity| identity.len() <= IDENTITY_BYTES_MAX);
        let (Some(identity), Some(proof), 3) = (identity, args.get(2), args.len()) else {
            return Err(HandshakeError::UnexpectedFrame("PROVE takes an identity and a proof"));
        };
        let key = self
            .secret
            .keys()
            .into_iter()
            .find(|it| it.accepts(HandshakeRole::Caller, &nonces, identity, proof));
        let answer =
            key.ok_or(HandshakeError::WrongSecret)?.proof(HandshakeRole::Callee, &nonces, identity);
        self.proven = Some(String::from_utf8_lossy(identity).into_owned());
        Ok(["PROVED".to_owned(), answer])
    }
}

#[cfg(test)]
mod tests;
