//! Tests of the responses and limits of the HTTP server.

use tokio::io::AsyncReadExt;

use super::*;

fn pages(path: &str) -> Option<Response> {
    match path {
        "/healthz" => Some(Response::ok("ok\n")),
        "/readyz" => Some(Response::unavailable("not yet\n")),
        _ => None,
    }
}

/// Runs `client` with the address of a server.
async fn with_server(client: impl AsyncFnOnce(std::net::SocketAddr)) {
    let listener = crate::tcp::listen("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let tasks = tokio::task::LocalSet::new();
    tasks.spawn_local(async move { serve_pages(&listener, &TlsContext::default(), pages).await });
    tasks.run_until(client(address)).await;
}

async fn exchange(stream: &mut TcpStream, request: &str) -> String {
    let request = format!("{request}\r\nHost: x\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("written");
    stream.shutdown().await.expect("half closed");
    let mut response = String::new();
    stream.read_to_string(&mut response).await.expect("a response");
    response
}

#[tokio::test]
async fn each_connection_gets_one_response() {
    let long = format!("GET /healthz HTTP/1.1\r\nX: {}", "x".repeat(2 * REQUEST_BYTES_MAX));
    let expected = [
        ("GET /healthz HTTP/1.1", "200", "ok\n"),
        ("GET /healthz?verbose=1 HTTP/1.0", "200", "ok\n"),
        ("GET /healthz HTTP/1.1\r\n\r\nGET /readyz HTTP/1.1", "200", "ok\n"),
        ("HEAD /healthz HTTP/1.1", "200", ""),
        ("GET /readyz HTTP/1.1", "503", "not yet\n"),
        ("GET /secret HTTP/1.1", "404", "404 Not Found\n"),
        ("POST /healthz HTTP/1.1\r\nContent-Length: 9", "405", "405 Method Not Allowed\n"),
        ("GET /healthz", "400", ""),
        ("*1", "400", ""),
        (&long, "431", ""),
    ];
    with_server(async |address| {
        for (request, status, text) in expected {
            let mut stream = TcpStream::connect(address).await.expect("a connection");
            let response = exchange(&mut stream, request).await;
            let (head, body) = response.split_once("\r\n\r\n").expect(request);
            assert_eq!((head.split(' ').nth(1), body), (Some(status), text), "{request}");
        }
    })
    .await;
}

#[tokio::test]
async fn at_the_limit_the_oldest_connection_is_closed() {
    with_server(async |address| {
        let mut streams = Vec::new();
        for _ in 0..=CONNECTIONS_MAX {
            streams.push(TcpStream::connect(address).await.expect("a connection"));
        }
        assert_eq!(streams[0].read(&mut [0]).await.expect("closed"), 0);
        assert!(exchange(&mut streams[1], "GET /healthz HTTP/1.1").await.ends_with("ok\n"));
    })
    .await;
}
