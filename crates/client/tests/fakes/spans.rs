//! Tests the `tracing` spans of requests.

use std::io::{Read, pipe};
use std::sync::Arc;

use tracing_subscriber::fmt::format::FmtSpan;

use crate::support::{FakeNode, cluster_of, options, storing};

#[tokio::test]
async fn each_request_has_one_span_with_its_error_and_without_its_arguments() {
    let node = FakeNode::start(storing()).await;
    let (_namenode, client) = cluster_of(&[&node], options()).await;
    let (mut reader, writer) = pipe().expect("a pipe");
    let subscriber = tracing_subscriber::fmt()
        .with_max_level(tracing::Level::DEBUG)
        .with_span_events(FmtSpan::CLOSE)
        .with_ansi(false)
        .with_writer(Arc::new(writer));
    // With only one subscriber in the process, `tracing` would let the thread of another test decide that nobody wants the span.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let guard = tracing::subscriber::set_default(subscriber.finish());

    client.set("private", "private").await.expect("stored");
    client.pipeline().get("private").cmd(["LLEN", "private"]).run().await;
    client.pipeline().incr("a").cmd(["SELECT", "1"]).exec().await.expect_err("SELECT is refused");

    drop(guard);
    let mut log = String::new();
    reader.read_to_string(&mut log).expect("text");
    let spans: Vec<&str> = log.lines().filter(|line| line.contains("close time.busy")).collect();
    let [set, pipeline, transaction] = spans[..] else { panic!("{log}") };
    assert!(set.contains(r#"db.operation.name="SET""#) && !set.contains("error"), "{set}");
    assert!(pipeline.contains("batch.size=2 error.type=ERR "), "{pipeline}");
    assert!(
        transaction.contains("MULTI") && transaction.contains("error.type=ERR"),
        "{transaction}"
    );
    assert!(!log.contains("private"), "{log}");
}
