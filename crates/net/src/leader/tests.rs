//! Tests of the search for the leader, against servers with fixed answers.

use super::*;

const LONG: Duration = Duration::from_secs(60);

/// Starts a server that gives these answers to the PINGs of each connection, and then the last one again. Without any it is silent.
fn server(answers: &[&str]) -> String {
    let answers: Vec<String> = answers.iter().map(|it| format!("{it}\r\n")).collect();
    let listener = tcp::listen("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut answers = answers.iter().chain(answers.last().into_iter().cycle());
            while stream.read_exact(&mut [0; 14]).await.is_ok() {
                if let Some(answer) = answers.next() {
                    let _ = stream.write_all(answer.as_bytes()).await;
                }
            }
        }
    });
    address
}

async fn found(addresses: &str) -> String {
    connect(addresses, &TlsContext::default(), LONG)
        .await
        .unwrap()
        .tcp()
        .peer_addr()
        .unwrap()
        .to_string()
}

#[tokio::test]
async fn silent_addresses_closed_ports_and_standbys_do_not_hide_the_leader() {
    let silent = server(&[]);
    let standby = server(&["-NOTLEADER no leader is known"]);
    for answer in ["+PONG", "-NOAUTH Authentication required."] {
        let leader = server(&[answer]);
        assert_eq!(found(&format!("{silent},127.0.0.1:1,{standby},{leader}")).await, leader);
    }
}

#[tokio::test]
async fn all_addresses_of_a_dns_name_are_asked() {
    let leader = server(&["+PONG"]);
    let all = [&server(&[]), &server(&["-NOTLEADER no leader is known"]), &leader];
    let resolved: Vec<SocketAddr> = all.iter().map(|it| it.parse().unwrap()).collect();
    let stream = search("namenodes:7000", &TlsContext::default(), LONG, |_| {
        std::future::ready(Ok(resolved.clone()))
    })
    .await;
    assert_eq!(stream.unwrap().tcp().peer_addr().unwrap().to_string(), leader);
}

#[tokio::test]
async fn a_standby_leads_to_a_leader_that_is_not_listed() {
    let leader = server(&["+PONG"]);
    assert_eq!(found(&server(&[&format!("-NOTLEADER {leader} is the leader")])).await, leader);
}

#[tokio::test]
async fn the_search_lasts_through_an_election() {
    let standby =
        server(&["-NOTLEADER 127.0.0.1:1 is the leader", "-NOTLEADER no leader", "+PONG"]);
    assert_eq!(found(&standby).await, standby);
}

#[tokio::test]
async fn the_error_has_the_reason_for_each_address() {
    let full = server(&["-ERR max number of clients reached"]);
    let error = connect(&format!("127.0.0.1:1,{full}"), &TlsContext::default(), LONG)
        .await
        .unwrap_err()
        .to_string();
    assert!(error.contains("127.0.0.1:1: Connection refused"), "{error}");
    assert!(error.contains(&format!("{full}: ERR max number")), "{error}");
    let error =
        connect(&server(&[]), &TlsContext::default(), Duration::from_millis(10)).await.unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::TimedOut);
}

#[test]
fn every_entry_of_a_list_is_checked() {
    assert_eq!(parse_addresses("a:1, [::1]:2").as_deref(), Ok("a:1,[::1]:2"));
    for wrong in ["", "a", "a:1,", "a,b:1", "a:0", "http://a:1"] {
        assert!(parse_addresses(wrong).is_err(), "{wrong}");
    }
}
