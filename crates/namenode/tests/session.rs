//! Tests the NameNode's port with the requests of ordinary Redis clients.

#![allow(clippy::unwrap_used)]

mod support;

use annulet_namenode::{Config, MemoryStore, NameNode};
use annulet_net::secret::Secret;
use support::{Client, SECRET, Value};

async fn start() -> (NameNode, Client) {
    start_with(Config::default()).await
}

async fn start_with(config: Config) -> (NameNode, Client) {
    let config = Config { listen: "127.0.0.1:0".to_owned(), ..config };
    let name_node =
        NameNode::start(config, Box::new(MemoryStore::default())).await.expect("it starts");
    let client = Client::connect(&name_node.local_address().to_string()).await;
    (name_node, client)
}

#[tokio::test]
async fn commands_may_be_typed_by_telnet() {
    let (_name_node, mut client) = start().await;
    client.write(b"ping\r\n").await;
    assert_eq!(client.read().await, Value::Text("PONG".to_owned()));
    client.write(b"PING hello\nsubscribe topology\r\n").await;
    assert_eq!(client.read().await, Value::Text("hello".to_owned()));
    assert_eq!(client.read().await.items()[0].text(), "subscribe");
}

#[tokio::test]
async fn a_pipeline_is_answered_in_order() {
    let (_name_node, mut client) = start().await;
    client.write(b"*1\r\n$4\r\nPING\r\n*2\r\n$6\r\nCLIENT\r\n$2\r\nID\r\n\r\n*1\r\n$3\r\nGET\r\nPING last\r\n").await;
    assert_eq!(client.read().await.text(), "PONG");
    assert!(matches!(client.read().await, Value::Integer(_)));
    assert!(client.read().await.text().starts_with("ERR this is the NameNode"));
    assert_eq!(client.read().await.text(), "last");
}

#[tokio::test]
async fn hello_describes_the_server_in_the_version_asked_for() {
    let (_name_node, mut client) = start().await;
    let Value::Map(fields) =
        client.call(&["HELLO", "3", "AUTH", "default", "x", "SETNAME", "me"]).await
    else {
        panic!("RESP3 has maps")
    };
    assert_eq!((fields[0].text(), fields[1].text()), ("server", "annulet-namenode"));
    assert_eq!((fields[4].text(), &fields[5]), ("proto", &Value::Integer(3)));
    assert!(
        matches!(client.call(&["INFO"]).await, Value::Verbatim(text) if text.contains("# Server"))
    );
    assert!(
        matches!(client.call(&["HELLO", "2"]).await, Value::Array(fields) if fields.len() == 14)
    );
    assert_eq!(client.call(&["HELLO", "9"]).await.text(), "NOPROTO unsupported protocol version");
    assert_eq!(client.call(&["CLIENT", "SETINFO", "LIB-NAME", "x"]).await.text(), "OK");
    assert_eq!(client.call(&["CLIENT", "GETNAME"]).await, Value::Null);
    assert_eq!(client.call(&["COMMAND", "DOCS"]).await, Value::Array(Vec::new()));
}

#[tokio::test]
async fn messages_are_pushes_in_resp3_and_commands_go_on() {
    let (_name_node, mut client) = start().await;
    client.call(&["HELLO", "3"]).await;
    let confirmed = client.call(&["SUBSCRIBE", "topology"]).await;
    let expected =
        [Value::Text("subscribe".into()), Value::Text("topology".into()), Value::Integer(1)];
    assert_eq!(confirmed, Value::Push(expected.to_vec()));
    let Value::Push(message) = client.read().await else { panic!("a push") };
    assert_eq!((message[0].text(), message[1].text()), ("message", "topology"));
    assert_eq!(message[2].json()["version"], 0);
    assert_eq!(client.call(&["PING"]).await.text(), "PONG");
    assert_eq!(client.call(&["UNSUBSCRIBE"]).await.items()[2], Value::Integer(0));
}

#[tokio::test]
async fn a_resp2_subscriber_may_ping_and_unsubscribe_and_nothing_else() {
    let (_name_node, mut client) = start().await;
    client.call(&["SUBSCRIBE", "topology"]).await;
    client.read().await;
    let refused = client.call(&["TOPOLOGY"]).await;
    assert!(refused.text().starts_with("ERR Can't execute 'topology': only"), "{refused:?}");
    assert_eq!(
        client.call(&["PING"]).await,
        Value::Array(vec![Value::Text("pong".into()), Value::Text("".into())])
    );
    assert_eq!(client.call(&["UNSUBSCRIBE", "topology"]).await.items()[0].text(), "unsubscribe");
    assert!(client.call(&["TOPOLOGY"]).await.json()["members"].as_array().is_some());
}

#[tokio::test]
async fn quit_and_bytes_that_are_no_request_end_the_connection() {
    let (name_node, mut client) = start().await;
    assert_eq!(client.call(&["QUIT"]).await.text(), "OK");
    assert!(client.is_closed().await);
    let mut client = Client::connect(&name_node.local_address().to_string()).await;
    client.write(b"*1\r\n:1\r\n").await;
    assert_eq!(client.read().await.text(), "ERR Protocol error: expected '$', got ':'");
    assert!(client.is_closed().await);
}

#[tokio::test]
async fn one_connection_too_many_is_told_so() {
    let (name_node, mut client) = start_with(Config { maxclients: 1, ..Config::default() }).await;
    assert_eq!(client.call(&["PING"]).await.text(), "PONG");
    let mut second = Client::connect(&name_node.local_address().to_string()).await;
    assert_eq!(second.call(&["PING"]).await.text(), "PONG", "a node looks for the leader");
    assert_eq!(second.call(&["TOPOLOGY"]).await.text(), "ERR max number of clients reached");
    assert!(second.is_closed().await);
}

#[tokio::test]
async fn a_control_link_that_carries_nonsense_is_closed() {
    let (_name_node, mut client) = start().await;
    assert!(
        client
            .call(&["REGISTER", "{}"])
            .await
            .text()
            .starts_with("ERR malformed control message \"REGISTER\"")
    );
    assert_eq!(
        client.call(&["PING"]).await.text(),
        "PONG",
        "a bad registration leaves the connection as it is"
    );
    let registration = r#"{"protocol":99,"release":"9.0.0","node":["of another shape"]}"#;
    let refused = client.call(&["REGISTER", registration]).await;
    assert_eq!(refused.items()[0].text(), "REFUSED");
    assert_eq!(refused.items()[1].json()["refusal"], "other_protocol");
    assert!(client.is_closed().await);
}

async fn start_with_secret() -> (NameNode, Client) {
    let secret = Some(Secret::new(SECRET).unwrap());
    start_with(Config { secret, ..Config::default() }).await
}

#[tokio::test]
async fn other_protocols_are_hung_up_on_before_anything_runs() {
    let (name_node, _) = start().await;
    let hello = b"\x16\x03\x01\0\xff\x01\0\0\xfb\x03\x03 ticket\r\nPING\r\n";
    for text in [
        &b"SET / HTTP/1.1\r\nPING\r\n"[..],
        b"Host: x\r\nPING\r\n",
        b"SSH-2.0-x\r\nPING\r\n",
        hello,
    ] {
        for piece in [1, text.len()] {
            let mut client = Client::connect(&name_node.local_address().to_string()).await;
            for part in text.chunks(piece) {
                // The connection may be closed before everything is written.
                client.try_write(part).await;
            }
            assert!(client.is_closed().await, "{}", text.escape_ascii());
        }
    }
}

#[tokio::test]
async fn unauthenticated_connections_do_not_keep_other_clients_out() {
    let (name_node, mut known) = start_with_secret().await;
    assert_eq!(known.call(&["AUTH", SECRET]).await.text(), "OK");
    let address = name_node.local_address().to_string();
    let mut anonymous = Vec::new();
    for _ in 0..600 {
        anonymous.push(Client::connect(&address).await);
    }
    assert!(anonymous[0].is_closed().await, "the oldest gives way");
    let mut late = Client::connect(&address).await;
    assert_eq!(late.call(&["AUTH", SECRET]).await.text(), "OK");
    assert_eq!(late.call(&["PING"]).await.text(), "PONG");
    assert_eq!(known.call(&["PING"]).await.text(), "PONG");
}

#[tokio::test]
async fn many_wrong_secrets_end_the_connection() {
    let (_name_node, mut client) = start_with_secret().await;
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    for _ in 0..4 {
        assert_eq!(client.call(&["AUTH", "x"]).await.text(), wrong);
    }
    assert_eq!(client.call(&["HELLO", "3", "AUTH", "default", "x"]).await.text(), wrong);
    assert!(client.is_closed().await);
}
