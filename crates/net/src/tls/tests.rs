//! A TLS stream on real sockets. Certificates and ports are tested with real processes.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// Returns the context of a server that trusts only its own certificate.
fn context(allow_plaintext: bool) -> TlsContext {
    let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, generated.cert.pem() + &generated.signing_key.serialize_pem()).unwrap();
    let path = || Some(file.path().to_owned());
    let options =
        TlsOptions { ca_cert_file: path(), cert_file: path(), key_file: path(), server_name: None };
    TlsContext::server(options, TlsServerOptions { allow_plaintext, ..Default::default() }).unwrap()
}

async fn connect(client: &TlsContext, server: &TlsContext) -> io::Result<[Stream; 2]> {
    let listener = tcp::listen("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let accept = async { TlsAcceptor::new(server).accept(listener.accept().await.ok()?.0).await };
    let (client, server) = tokio::join!(client.connect(&address, Duration::from_secs(30)), accept);
    Ok([client?, server.expect("accepted")])
}

#[tokio::test]
async fn bytes_arrive_once_and_without_a_flush_although_the_socket_was_full() {
    let context = context(false);
    for size in [1, 1000, 16_384, 100_000] {
        let [mut client, mut server] = connect(&context, &context).await.unwrap();
        let mut sent = Vec::new();
        // Ends with the first message that is not written completely.
        let mut written = 0;
        while written == sent.len() {
            sent.extend((written..written + size).map(|it| (it % 251) as u8));
            while let Ok(count @ 1..) = client.try_write(&sent[written..]) {
                written += count;
            }
        }
        let mut received = vec![0; sent.len()];
        let both = async {
            tokio::try_join!(client.write_all(&sent[written..]), server.read_exact(&mut received))
        };
        tokio::time::timeout(Duration::from_secs(30), both)
            .await
            .expect("no byte stays buffered")
            .unwrap();
        assert!(received == sent);
        drop(client);
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0, "an end without close_notify");
    }
}

#[tokio::test]
async fn a_forged_record_is_an_error_after_the_bytes_before_it() {
    let context = context(false);
    let [mut client, mut server] = connect(&context, &context).await.unwrap();
    client.write_all(b"PING").await.unwrap();
    client.tcp.write_all(b"\x17\x03\x03\x00\x14FLUSHALL\r\nFLUSHALL\r\n").await.unwrap();
    let mut received = Vec::new();
    assert_eq!(server.read_to_end(&mut received).await.unwrap_err().kind(), PermissionDenied);
    assert_eq!(received, b"PING");
}

#[tokio::test]
async fn an_untrusted_certificate_does_not_lead_to_the_plaintext_fallback() {
    let error = connect(&context(true), &context(true)).await.unwrap_err();
    assert!(error.to_string().contains("not issued by a trusted CA"), "{error}");
}

/// Queues steps of handshakes, each with its host and whether it is a hello. Returns their indexes in the order in which they get the thread.
async fn handshake_order(steps: &[(u8, bool)]) -> Vec<usize> {
    let queue = Arc::new(acceptor::HandshakeQueue::new(1));
    let order = Arc::new(Mutex::new(Vec::new()));
    let busy = queue.acquire([10, 0, 0, 1].into(), true).await;
    let mut handshakes = tokio::task::JoinSet::new();
    for (index, &(host, is_hello)) in steps.iter().enumerate() {
        let queue = Arc::clone(&queue);
        let order = Arc::clone(&order);
        handshakes.spawn(async move {
            let _permit = queue.acquire([10, 0, 0, host].into(), is_hello).await;
            order.lock().unwrap().push(index);
        });
        tokio::task::yield_now().await;
    }
    drop(busy);
    handshakes.join_all().await;
    std::mem::take(&mut order.lock().unwrap())
}

#[tokio::test]
async fn a_flood_of_handshakes_delays_another_address_by_one() {
    for is_hello in [true, false] {
        let flood = (1, is_hello);
        let order = handshake_order(&[flood, flood, flood, flood, (2, true)]).await;
        assert_eq!(order, [0, 4, 1, 2, 3]);
    }
}

#[tokio::test]
async fn handshakes_that_have_begun_go_before_new_ones() {
    let steps = |hosts: [u8; 6]| Vec::from_iter((0..6).map(|index| (hosts[index], index < 3)));
    // Only the hello that already waits for the thread stays ahead.
    assert_eq!(handshake_order(&steps([1; 6])).await, [0, 3, 4, 5, 1, 2]);
    assert_eq!(handshake_order(&steps([1, 2, 3, 4, 5, 6])).await, [0, 3, 4, 5, 1, 2]);
}

#[test]
fn the_expiry_is_that_of_an_intermediate_certificate_if_it_comes_first() {
    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
    let params = |name: &str, year| {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = rcgen::date_time_ymd(year, 1, 1);
        params.is_ca =
            if name == "leaf" { IsCa::NoCa } else { IsCa::Ca(BasicConstraints::Unconstrained) };
        params
    };
    let key = || KeyPair::generate().unwrap();
    let root = CertifiedIssuer::self_signed(params("root", 2200), key()).unwrap();
    let intermediate =
        CertifiedIssuer::signed_by(params("intermediate", 2100), key(), &root).unwrap();
    let leaf = CertifiedIssuer::signed_by(params("leaf", 2150), key(), &intermediate).unwrap();
    let directory = tempfile::tempdir().unwrap();
    let write = |name, pem: String| {
        Some(directory.path().join(name)).inspect(|path| std::fs::write(path, pem).unwrap())
    };
    let options = TlsOptions {
        ca_cert_file: write("ca", root.pem()),
        cert_file: write("cert", leaf.pem() + &intermediate.pem()),
        key_file: write("key", leaf.key().serialize_pem()),
        server_name: None,
    };
    let context = TlsContext::server(options, TlsServerOptions::default()).unwrap();
    assert_eq!(context.expires_at_s(), Some(4_102_444_800));
}
