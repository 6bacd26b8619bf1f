//! Tests of the responses, limits and timeouts of a port for `GET` requests.

use super::*;

fn pages(path: &str) -> Option<Response> {
    match path {
        "/healthz" => Some(Response::ok("ok\n")),
        "/readyz" => Some(Response::unavailable("not yet\n")),
        _ => None,
    }
}

fn ask(request: &str) -> Option<String> {
    reply(request.as_bytes(), &pages)
}

/// Returns the status and the text of the response.
fn answer_to(request: &str) -> (String, String) {
    let reply = ask(&format!("{request}\r\nHost: x\r\n\r\n")).expect("a complete request");
    let (head, text) = reply.split_once("\r\n\r\n").expect("a head");
    let status = head.lines().next().and_then(|line| line.strip_prefix("HTTP/1.1 "));
    (status.expect("a status").to_owned(), text.to_owned())
}

#[test]
fn a_path_has_a_page_or_there_is_none() {
    let expected = [
        ("GET /healthz HTTP/1.1", "200 OK", "ok\n"),
        ("GET /healthz?verbose=1 HTTP/1.0", "200 OK", "ok\n"),
        ("HEAD /healthz HTTP/1.1", "200 OK", ""),
        ("GET /readyz HTTP/1.1", "503 Service Unavailable", "not yet\n"),
        ("GET /secret HTTP/1.1", "404 Not Found", "404 Not Found\n"),
        ("POST /healthz HTTP/1.1", "405 Method Not Allowed", "405 Method Not Allowed\n"),
        ("GET /healthz", "400 Bad Request", "400 Bad Request\n"),
        ("*1", "400 Bad Request", "400 Bad Request\n"),
    ];
    for (request, status, text) in expected {
        assert_eq!(answer_to(request), (status.to_owned(), text.to_owned()), "{request}");
    }
}

#[test]
fn a_request_is_answered_when_it_is_complete_or_too_long() {
    assert_eq!(ask("GET /healthz HTTP/1.1\r\nHost: x\r\n"), None);
    let long = ask(&"x".repeat(REQUEST_BYTES_MAX + 1)).expect("an answer");
    assert!(long.starts_with("HTTP/1.1 431 "), "{long}");
}

#[test]
fn a_crowd_from_one_address_makes_room_for_others() {
    let (mut guests, crowd) = (Guests::default(), IpAddr::from([10, 0, 0, 1]));
    let mut alone = guests.enter(IpAddr::from([10, 0, 0, 2]));
    let mut others: Vec<_> = (0..CONNECTIONS_MAX).map(|_| guests.enter(crowd)).collect();
    let has_left = |guest: &mut oneshot::Receiver<()>| {
        guest.try_recv() == Err(oneshot::error::TryRecvError::Closed)
    };
    assert!(has_left(&mut others[0]) && !has_left(&mut others[1]) && !has_left(&mut alone));
    drop(others);
    let _next = guests.enter(crowd);
    assert_eq!(guests.0.len(), 2, "who has gone takes no room");
}

#[tokio::test]
async fn one_connection_gets_one_answer() {
    let address = "127.0.0.1:0";
    let listener = crate::tcp::listen(address).expect("a port");
    let address = listener.local_addr().expect("an address");
    let served = async {
        let (stream, _) = listener.accept().await.expect("a connection");
        answer(stream, &pages).await
    };
    let asked = async {
        let mut stream = TcpStream::connect(address).await.expect("a connection");
        stream.write_all(b"GET /healthz HTTP/1.1\r\n").await.expect("written");
        stream.write_all(b"\r\n").await.expect("written");
        let mut reply = String::new();
        stream.read_to_string(&mut reply).await.expect("a reply");
        reply
    };
    let (served, reply) = tokio::join!(served, asked);
    assert!(served.is_ok() && reply.ends_with("\r\n\r\nok\n"), "{reply}");
}
