//! Tests of the peer port with connections that have not identified themselves.

use super::*;

impl Member {
    /// Keeps the only worker busy until the result is dropped.
    async fn busy(&self) -> std::sync::mpsc::Sender<()> {
        let (release, released) = std::sync::mpsc::channel();
        let (started, start) = tokio::sync::oneshot::channel();
        let work = async move |_| {
            let _ = started.send(());
            let _ = released.recv();
        };
        self.node.workers.spawn(work).await;
        start.await.expect("a worker");
        release
    }

    async fn answers_probes(&self) {
        let mut probe = Wire::to(&self.peer).await;
        probe.send(&request(&["PROBE"])).await;
        let alive = ["ALIVE", "127.0.0.1:1", &self.node.topology.me().inc.to_string()];
        probe.receives(&request(&alive)).await;
    }
}

impl Wire {
    /// Reads until the other side closes the connection, and returns the number of bytes.
    async fn ends(&mut self) -> usize {
        let mut read = Vec::new();
        let ended = tokio::time::timeout(TIMEOUT, self.0.read_to_end(&mut read)).await;
        // Writing to a closed connection may end the read with an error.
        let _ = ended.expect("the connection ends");
        read.len()
    }
}

#[tokio::test]
async fn a_node_whose_workers_are_busy_answers_probes_and_lets_others_in() {
    let member = Member::new();
    let release = member.busy().await;
    member.answers_probes().await;
    let mut link = Wire::link(&member).await;
    link.send(&request(&["PROBE"])).await;
    drop(release);
    link.receives(&request(&["ALIVE", "127.0.0.1:1", &member.node.topology.me().inc.to_string()]))
        .await;
}

#[tokio::test]
async fn a_connection_that_only_probes_is_soon_closed() {
    let member = Member::new();
    for flood in [b"PROBE\r\n".repeat(5000), b"*1\r\n$100000\r\n".to_vec(), vec![b'x'; 5000]] {
        let mut anonymous = Wire::to(&member.peer).await;
        anonymous.send(&flood).await;
        assert!(anonymous.ends().await < 2000);
    }
    member.answers_probes().await;
}

#[tokio::test]
async fn many_unauthenticated_connections_do_not_keep_a_node_out() {
    let member = Member::new();
    let mut anonymous = Vec::new();
    for _ in 0..300 {
        anonymous.push(Wire::to(&member.peer).await);
    }
    assert_eq!(anonymous[0].ends().await, 0, "the oldest makes room");
    member.answers_probes().await;
    let _link = Wire::link(&member).await;
}
