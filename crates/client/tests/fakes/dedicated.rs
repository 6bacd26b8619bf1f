//! Tests transactions, blocking commands and subscribers with servers that fail.

use std::time::Duration;

use annulet_client::{Error, SubscriberEvent, Subscription, Value};
use futures_util::StreamExt;

use crate::support::namenode::{change, whole};
use crate::support::{
    FakeNode, FakeResponse, HANG_GUARD, cluster_of, options, send, skip_time_when, wire,
};

const SUBSCRIBED: &str = ">3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n";

#[tokio::test]
async fn no_command_of_a_transaction_is_sent_when_multi_is_refused() {
    let node = FakeNode::start(|_| send("-NOPERM no\r\n")).await;
    let (_namenode, client) = cluster_of(&[&node], options()).await;
    let error = client.pipeline().incr("k").exec().await.expect_err("refused");
    assert!(!error.may_have_run(), "{error}");
    assert_eq!(node.heard(), ["MULTI"]);
}

#[tokio::test]
async fn a_transaction_is_repeated_only_while_it_certainly_did_not_run() {
    let node = FakeNode::start(|asked| match (asked.connection, asked.text().as_str()) {
        (1, "EXEC") => send("-TRYAGAIN later\r\n"),
        (0, _) | (_, "EXEC") => FakeResponse::Close(Vec::new()),
        _ => send("+OK\r\n"),
    })
    .await;
    let (_namenode, client) = cluster_of(&[&node], options().connect_on_demand()).await;
    let error = client.pipeline().incr("k").exec().await.expect_err("no reply");
    assert!(matches!(error, Error::Indeterminate { .. }), "{error}");
    assert_eq!(node.heard(), ["MULTI", "MULTI", "INCR k", "EXEC", "MULTI", "INCR k", "EXEC"]);
}

#[tokio::test]
async fn a_blocking_command_without_a_reply_times_out_and_is_not_repeated() {
    let node = FakeNode::start(|asked| match asked.text().as_str() {
        "CLIENT ID" => send(":1\r\n"),
        "BLPOP ready 0" => send("_\r\n"),
        _ => FakeResponse::Ignore,
    })
    .await;
    let (_namenode, client) = cluster_of(&[&node], options().connect_on_demand()).await;
    assert_eq!(client.cmd(["BLPOP", "ready", "0"]).await, Ok(Value::Null));
    let both_timeouts = HANG_GUARD + Duration::from_millis(250);
    let call = client.cmd(["BLPOP", "k", "0.25"]);
    let outcome = skip_time_when(|| node.heard().len() == 4, both_timeouts, call).await;
    assert!(
        matches!(outcome, Err(Error::TimedOut { sent: true, after, .. }) if after == both_timeouts),
        "{outcome:?}"
    );
    node.wait_for_connections(0).await;
    assert_eq!(node.heard()[2..], ["CLIENT ID", "BLPOP k 0.25"]);
}

#[tokio::test]
async fn a_subscriber_leaves_a_silent_node_although_each_call_is_cancelled() {
    let node = FakeNode::start(|asked| match asked.text().as_str() {
        "PING" => send("+PONG\r\n"),
        // The value that begins here never ends, and swallows all later replies.
        _ => send(format!("{SUBSCRIBED}$100000\r\n")),
    })
    .await;
    let (_namenode, client) = cluster_of(&[&node], options().silence(Duration::from_secs(1))).await;
    let mut subscriber = client.subscriber();
    subscriber.subscribe(Subscription::Channel("a".into())).await.expect("confirmed");
    let event = loop {
        if let Ok(event) = tokio::time::timeout(Duration::ZERO, subscriber.recv()).await {
            break event;
        }
    };
    assert_eq!(event, Ok(SubscriberEvent::Reconnected));
}

#[tokio::test]
async fn a_subscriber_leaves_a_node_that_still_answers_but_has_left_the_cluster() {
    let start = || {
        FakeNode::start(|asked| send(if asked.text() == "PING" { "+PONG\r\n" } else { SUBSCRIBED }))
    };
    let nodes = [start().await, start().await];
    let patient = options().silence(1000 * HANG_GUARD);
    let (namenode, client) = cluster_of(&[&nodes[0], &nodes[1]], patient).await;
    namenode.wait_for_subscriber().await;
    let mut subscriber = client.subscriber();
    subscriber.subscribe(Subscription::Channel("a".into())).await.expect("confirmed");
    let is_subscribed = |node: &FakeNode| node.heard().contains(&"SUBSCRIBE a".to_owned());
    let first = usize::from(is_subscribed(&nodes[1]));
    let leaving = &nodes[first];
    let staying = &nodes[1 - first];

    // The stream is waiting when the change arrives, and no PING is due, so the change has to wake it.
    let event = tokio::spawn(async move { subscriber.next().await });
    let departure = change(1, 2, "0-16383", &staying.address, &[&leaving.address]);
    namenode.publish(&departure, &whole(2, &[&staying.address]));
    let event = tokio::time::timeout(HANG_GUARD, event).await.expect("woken by the change");
    assert_eq!(event.expect("no panic"), Some(Ok(SubscriberEvent::Reconnected)));
    assert!(is_subscribed(staying));
}

#[tokio::test]
async fn messages_ahead_of_a_confirmation_are_kept_up_to_a_limit_and_then_the_gap_is_reported() {
    let message =
        [&b">3\r\n$7\r\nmessage\r\n$1\r\na\r\n"[..], &wire::bulk(&vec![0; 1 << 20])].concat();
    let node = FakeNode::start(move |asked| match (asked.connection, asked.text().as_str()) {
        (_, "PING") => send("+PONG\r\n"),
        (0, "SUBSCRIBE b") => send(message.repeat(40)),
        _ => send(SUBSCRIBED),
    })
    .await;
    let (_namenode, client) = cluster_of(&[&node], options().connect_on_demand()).await;
    let mut subscriber = client.subscriber();
    for channel in ["a", "b"] {
        subscriber.subscribe(Subscription::Channel(channel.into())).await.expect("confirmed");
    }
    for _ in 0..32 {
        assert!(matches!(subscriber.recv().await, Ok(SubscriberEvent::Message(_))));
    }
    assert!(matches!(subscriber.recv().await, Ok(SubscriberEvent::Reconnected)));
}

#[tokio::test]
async fn a_repeated_blocking_command_waits_only_for_the_rest_of_its_timeout() {
    for (command, index) in
        [("BLPOP k 600", 2), ("BLMPOP 600 1 k LEFT", 1), ("XREAD BLOCK 600000 STREAMS k 0", 2)]
    {
        let node = FakeNode::start(move |asked| match asked.text().as_str() {
            "CLIENT ID" => send(":1\r\n"),
            text if text == command => send("-TRYAGAIN later\r\n"),
            _ => send("_\r\n"),
        })
        .await;
        let (_namenode, client) = cluster_of(&[&node], options().connect_on_demand()).await;
        assert_eq!(client.cmd(command.split(' ')).await, Ok(Value::Null));
        let timeout = |text: &str| text.split(' ').nth(index).unwrap().parse::<f64>().unwrap();
        let share = timeout(node.heard().last().unwrap()) / timeout(command);
        assert!((0.9..1.0).contains(&share), "{:?}", node.heard());
    }
}

#[tokio::test]
async fn a_blocking_command_is_repeated_after_a_wait_beyond_the_timeout_of_the_client() {
    // The client measures the wait with the machine's clock, which a test cannot move. So a slow machine tries longer timeouts.
    // A client that counts the wait against its timeout fails with all of them.
    let mut outcome = Err(Error::Closed);
    for timeout in [Duration::from_millis(250), Duration::from_secs(2), HANG_GUARD] {
        outcome = pop_that_is_refused_after(timeout).await;
        if !matches!(outcome, Err(Error::TimedOut { .. })) {
            break;
        }
    }
    assert_eq!(outcome, Ok(Value::Null));
}

/// Runs BLPOP with a client that has this timeout. The node lets the whole timeout pass before it refuses the first attempt.
async fn pop_that_is_refused_after(timeout: Duration) -> Result<Value, Error> {
    let node = FakeNode::start(move |asked| match asked.text().as_str() {
        "CLIENT ID" => send(":1\r\n"),
        "BLPOP k 600" => {
            std::thread::sleep(timeout);
            send("-TRYAGAIN later\r\n")
        }
        _ => send("_\r\n"),
    })
    .await;
    let (_namenode, client) = cluster_of(&[&node], options().connect_on_demand()).await;
    client.with_timeout(timeout).cmd(["BLPOP", "k", "600"]).await
}

#[tokio::test]
async fn a_subscriber_goes_on_after_it_has_removed_a_subscription_that_is_not_allowed_any_more() {
    let node = FakeNode::start(|asked| match (asked.connection, asked.text().as_str()) {
        (_, "PING") => send("+PONG\r\n"),
        (0, "SUBSCRIBE b") => FakeResponse::Close(SUBSCRIBED.into()),
        (_, "SUBSCRIBE b") => send("-NOPERM no\r\n"),
        _ => send(SUBSCRIBED),
    })
    .await;
    let (_namenode, client) = cluster_of(&[&node], options().connect_on_demand()).await;
    let mut subscriber = client.subscriber();
    for channel in ["a", "b"] {
        subscriber.subscribe(Subscription::Channel(channel.into())).await.expect("confirmed");
    }
    assert!(matches!(subscriber.recv().await, Err(Error::Server(_))));
    assert_eq!(subscriber.unsubscribe(&Subscription::Channel("b".into())).await, Ok(()));
    assert_eq!(subscriber.recv().await, Ok(SubscriberEvent::Reconnected));
}
