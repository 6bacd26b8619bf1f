//! Handshakes between sides with the same secret, with different ones, or without.

use std::os::unix::fs::PermissionsExt;

use annulet_resp::{Limits, OwnedArgs, RequestParser};

use super::*;

const TEXT: &str = "0123456789abcdef";

fn secret(text: &str) -> Secret {
    Secret::new(text).expect("long enough")
}

/// Returns the doorkeeper's answer, word by word.
fn handle_frame(
    handshake: &mut ServerHandshake,
    words: &[&str],
) -> (Vec<Vec<u8>>, Result<(), HandshakeError>) {
    let mut out = BytesMut::new();
    let args = OwnedArgs::from_iter(words);
    let result =
        handshake.handle_frame(args.as_args(), &mut out).expect("a frame of the handshake");
    let mut parser = RequestParser::new(Limits::default());
    parser.parse(&out).expect("a frame");
    (parser.args(&out).iter().map(<[u8]>::to_vec).collect(), result)
}

fn words(answer: &[Vec<u8>]) -> Vec<&[u8]> {
    answer.iter().map(Vec::as_slice).collect()
}

/// Runs the whole handshake; returns the results of the caller and the callee.
fn shake(
    caller: &str,
    callee: &str,
    identity: &str,
) -> (Result<(), HandshakeError>, ServerHandshake) {
    let mut handshake = ServerHandshake::new(secret(callee));
    let mut caller = ClientHandshake::new(secret(caller), identity);
    let (answer, _) = handle_frame(&mut handshake, &caller.challenge());
    let prove = caller.prove(&words(&answer)).expect("a challenge");
    let (answer, _) = handle_frame(&mut handshake, &[&prove[0], &prove[1], &prove[2]]);
    (caller.check(&words(&answer)), handshake)
}

#[test]
fn a_device_that_never_ends_is_no_secret() {
    let error = Secret::from_file(Path::new("/dev/zero")).expect_err("too long");
    assert!(error.to_string().contains("is larger than"), "{error}");
}

#[test]
fn two_who_know_the_secret_let_each_other_in_as_what_they_said() {
    let identity = node_identity(Some("c"), "127.0.0.1:7001", "0f");
    let (checked, handshake) = shake(TEXT, &format!("  {TEXT}\n"), &identity);
    assert_eq!(checked, Ok(()));
    assert!(handshake.is_authenticated());
    assert_eq!(handshake.admit(&identity), Ok(()));
    assert!(handshake.admit(&node_identity(None, "other", "0f")).is_err());
}

#[test]
fn another_secret_is_refused_and_both_sides_know_why() {
    let (checked, handshake) = shake("another secret of 32", TEXT, "client");
    assert_eq!(checked, Err(HandshakeError::Refused(HandshakeError::WrongSecret.to_string())));
    assert!(!handshake.is_authenticated());
    assert_eq!(handshake.admit("client"), Err(HandshakeError::NoProof));
}

#[test]
fn a_proof_is_worth_nothing_on_another_connection_or_a_second_time() {
    let mut first = ServerHandshake::new(secret(TEXT));
    let mut caller = ClientHandshake::new(secret(TEXT), "client");
    let (answer, _) = handle_frame(&mut first, &caller.challenge());
    let prove = caller.prove(&words(&answer)).expect("a challenge");
    let prove = [prove[0].as_str(), &prove[1], &prove[2]];
    let mut second = ServerHandshake::new(secret(TEXT));
    handle_frame(&mut second, &caller.challenge()).1.expect("a challenge");
    handle_frame(&mut second, &prove).1.expect_err("its nonce is another one");
    handle_frame(&mut first, &prove).1.expect("the right connection");
    handle_frame(&mut first, &prove).1.expect_err("the nonce is used up");
    let other = [prove[0], "somebody else", prove[2]];
    let mut third = ServerHandshake { nonces: Some(caller.nonces.clone()), ..second };
    handle_frame(&mut third, &other).1.expect_err("the proof is of another identity");
}

#[test]
fn a_callee_that_only_repeats_what_it_heard_is_found_out() {
    let mut caller = ClientHandshake::new(secret(TEXT), "client");
    let nonce = caller.nonces.caller.clone();
    let [_, _, proof] =
        caller.prove(&[b"CHALLENGE", nonce.as_bytes()]).expect("its own nonce, thrown back");
    caller.check(&[b"PROVED", proof.as_bytes()]).expect_err("the side is part of the proof");
}

#[test]
fn what_makes_no_sense_is_refused() {
    let mut handshake = ServerHandshake::new(secret(TEXT));
    for words in [
        &["CHALLENGE"][..],
        &["CHALLENGE", "short"],
        &["PROVE", "client", "ff"],
        &["CHALLENGE", "x", "y"],
    ] {
        assert!(handle_frame(&mut handshake, words).1.is_err(), "{words:?}");
    }
    let long = "x".repeat(IDENTITY_BYTES_MAX + 1);
    handle_frame(&mut handshake, &["CHALLENGE", &"0".repeat(32)]).1.expect("a challenge");
    handle_frame(&mut handshake, &["PROVE", &long, "ff"]).1.expect_err("too long");
    assert!(!handshake.is_authenticated());
}

#[test]
fn a_password_of_any_length_makes_a_secret_that_may_be_said_as_it_is() {
    let secret = Secret::from_password("open");
    assert!(secret.is(b"open") && !secret.is(b"opem"));
    // hashlib.pbkdf2_hmac("sha256", b"open", b"annulet cluster secret from requirepass", 100000)
    let key: String = secret.keys()[0].key.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(key, "9f623c045e690b87b9bd5f17b92f028cb1b740635f0dda349e9edbe176a483ee");
}

/// A rotation appends a file to another one, and then swaps the lines.
#[test]
fn a_byte_order_mark_is_ignored_on_each_line() {
    let marked = secret(&format!("\u{feff}{TEXT}\n\u{feff}another secret of 32\n\u{feff}"));
    assert_eq!(marked, secret(&format!("{TEXT}\nanother secret of 32")));
}

#[test]
fn a_comment_is_no_secret() {
    assert_eq!(secret(&format!("# rotated in January\n{TEXT}\n#the old one")), secret(TEXT));
    assert!(secret("#0123456789abcdef").is(b"#0123456789abcdef"));
}

#[test]
fn a_file_that_every_user_can_read_is_noticed() {
    let path = std::env::temp_dir().join(format!("annulet-secret-{}", std::process::id()));
    std::fs::write(&path, TEXT).expect("written");
    for (mode, found) in [(0o644, Some(0o644)), (0o640, None), (0o600, None)] {
        let permissions = std::fs::Permissions::from_mode(mode);
        std::fs::set_permissions(&path, permissions).expect("changed");
        assert_eq!(mode_for_others(&path), found);
    }
    std::fs::remove_file(&path).expect("removed");
}

#[test]
fn a_secret_is_long_and_never_shown() {
    assert_eq!(Secret::new("  fifteen bytes..\n"), Err(SecretError::Short));
    assert_eq!(format!("{:?}", secret(TEXT)), "Secret(...)");
    let missing = Secret::from_file(Path::new("/nowhere/secret")).expect_err("no file");
    assert!(missing.to_string().contains("/nowhere/secret"), "{missing}");
}

/// The expected values were computed with Python's `hmac`. They must never change (docs/internals/namenode.md#versions).
#[test]
fn proofs_and_fingerprints_are_those_of_the_first_release() {
    let key = &secret(TEXT).keys()[0];
    let nonces = NoncePair { caller: "1".repeat(32), callee: "2".repeat(32) };
    let proof = |role| key.proof(role, &nonces, node_identity(None, "a:7001", 7).as_bytes());
    assert_eq!(
        proof(HandshakeRole::Caller),
        "af4d6b6170cd8f3b6ebc19f4aa99ef43fd6253ccd00b1ef371e72e2dc20c8948"
    );
    assert_eq!(
        proof(HandshakeRole::Callee),
        "b984b9975674a9acaf02829c35611f6fb1f7533f9ad22729902b33ae586d171b"
    );
    assert_eq!(
        key.fingerprint("salt"),
        "bc4d70232dad8371251bf03bac45342a0a04546922f574c365e33c605b876de1"
    );
}
