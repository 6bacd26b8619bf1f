//! The connections of a scenario. Each operation runs the simulation until it is complete.

use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::reply::{Reply, abbreviate};
use super::runner;
use crate::raw_client::{RawClient, RawReply};

/// A port on which a DataNode serves clients, with its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Port {
    Client = 7001,
    Cluster = 7101,
}

/// A command with its arguments: a list of words, or a line that is split at its spaces.
pub(super) trait Request {
    fn words(self) -> Vec<String>;
}

impl Request for &str {
    fn words(self) -> Vec<String> {
        self.split(' ').map(str::to_owned).collect()
    }
}

impl Request for String {
    fn words(self) -> Vec<String> {
        self.as_str().words()
    }
}

impl Request for &[&str] {
    fn words(self) -> Vec<String> {
        self.iter().map(|word| (*word).to_owned()).collect()
    }
}

impl<const WORDS: usize> Request for [&str; WORDS] {
    fn words(self) -> Vec<String> {
        self.as_slice().words()
    }
}

impl Request for Vec<&str> {
    fn words(self) -> Vec<String> {
        self.as_slice().words()
    }
}

/// A connection of a client. It reads from its socket only when the scenario asks for a reply. Dropping it closes it.
pub(super) struct Connection {
    address: String,
    /// `None` while an operation has the client on the client host.
    client: Option<RawClient>,
    /// The replies that have arrived together with an earlier one, and the error behind them.
    received: VecDeque<io::Result<RawReply>>,
    /// The latest request, for the messages of failures.
    latest: String,
}

impl Connection {
    /// Connects to an address; `None` if the port is closed.
    #[track_caller]
    pub(super) fn open(address: &str) -> Option<Self> {
        let target = address.to_owned();
        let client = runner::block_on(address, async move { RawClient::connect(&target).await });
        Some(Self {
            address: address.to_owned(),
            client: Some(client.ok()?),
            received: VecDeque::new(),
            latest: String::new(),
        })
    }

    /// Switches to RESP3.
    #[track_caller]
    pub(super) fn resp3(mut self) -> Self {
        self.call("HELLO 3").succeeds();
        self
    }

    /// Selects a database.
    #[track_caller]
    pub(super) fn select(mut self, database: u8) -> Self {
        self.call(format!("SELECT {database}")).ok();
        self
    }

    /// Sends a request, and returns its reply.
    #[track_caller]
    pub(super) fn call(&mut self, request: impl Request) -> Reply {
        self.send(request);
        self.read()
    }

    /// Sends a request, and returns its reply; `None` if the server closes the connection instead.
    #[track_caller]
    pub(super) fn try_call(&mut self, request: impl Request) -> Option<Reply> {
        self.write(vec![request.words()]);
        self.try_read()
    }

    /// Sends requests in one write, and returns their replies.
    #[track_caller]
    pub(super) fn pipeline<const COUNT: usize>(
        &mut self,
        requests: [impl Request; COUNT],
    ) -> [Reply; COUNT] {
        self.call_all(requests).try_into().expect("one reply for each request")
    }

    /// Sends any number of requests in one write, and returns their replies.
    #[track_caller]
    pub(super) fn call_all(
        &mut self,
        requests: impl IntoIterator<Item = impl Request>,
    ) -> Vec<Reply> {
        let requests: Vec<Vec<String>> = requests.into_iter().map(Request::words).collect();
        let lines: Vec<String> = requests.iter().map(|it| abbreviate(it.join(" "))).collect();
        assert!(self.write(requests), "{} has closed the connection", self.address);
        let mut replies = Vec::new();
        for line in lines {
            self.latest = line;
            replies.push(self.read());
        }
        replies
    }

    /// Sends `MULTI` and these requests, and checks that they are queued.
    #[track_caller]
    pub(super) fn multi(&mut self, requests: impl IntoIterator<Item = impl Request>) {
        self.call("MULTI").ok();
        for reply in self.call_all(requests) {
            reply.is(RawReply::Simple("QUEUED".to_owned()));
        }
    }

    /// Sends a request, and does not wait for its reply.
    #[track_caller]
    pub(super) fn send(&mut self, request: impl Request) {
        self.send_all([request]);
    }

    /// Sends requests in one write, and does not wait for their replies.
    #[track_caller]
    pub(super) fn send_all(&mut self, requests: impl IntoIterator<Item = impl Request>) {
        let is_sent = self.write(requests.into_iter().map(Request::words).collect());
        assert!(is_sent, "{} has closed the connection before `{}`", self.address, self.latest);
    }

    /// Writes requests. Returns false if the connection is broken.
    #[track_caller]
    fn write(&mut self, requests: Vec<Vec<String>>) -> bool {
        self.latest = abbreviate(requests.last().map(|it| it.join(" ")).unwrap_or_default());
        let mut client = self.client.take().expect("no operation has failed");
        let what = format!("{} takes `{}`", self.address, self.latest);
        let (client, is_sent) = runner::block_on(&what, async move {
            let is_sent = client.send(&requests).await.is_ok();
            (client, is_sent)
        });
        self.client = Some(client);
        is_sent
    }

    /// Returns the next reply or message.
    #[track_caller]
    pub(super) fn read(&mut self) -> Reply {
        let Some(reply) = self.try_read() else {
            panic!("{} has closed the connection after `{}`", self.address, self.latest);
        };
        reply
    }

    /// Returns the next reply or message; `None` if the server closes the connection instead.
    #[track_caller]
    pub(super) fn try_read(&mut self) -> Option<Reply> {
        match self.receive() {
            Ok(value) => Some(Reply::new(format!("`{}` at {}", self.latest, self.address), value)),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => panic!("{error}"),
            Err(_) => None,
        }
    }

    /// Returns all replies and messages up to the end of the connection.
    #[track_caller]
    pub(super) fn read_to_end(&mut self) -> Vec<Reply> {
        let mut replies = Vec::new();
        while let Some(reply) = self.try_read() {
            replies.push(reply);
        }
        replies
    }

    /// Checks that the server closes the connection, and sends nothing before that.
    #[track_caller]
    pub(super) fn closes(&mut self) {
        if let Some(reply) = self.try_read() {
            panic!("{reply}; expected the end of the connection");
        }
    }

    #[track_caller]
    fn receive(&mut self) -> io::Result<RawReply> {
        if self.received.is_empty() {
            let mut client = self.client.take().expect("no operation has failed");
            let what = format!("{} sends something after `{}`", self.address, self.latest);
            let (client, received) = runner::block_on(&what, async move {
                let received = receive_arrived(&mut client).await;
                (client, received)
            });
            self.client = Some(client);
            self.received = received;
        }
        self.received.pop_front().expect("something was received")
    }
}

/// Waits for one reply, and also takes those that have arrived with it. Otherwise each reply would cost a step.
async fn receive_arrived(client: &mut RawClient) -> VecDeque<io::Result<RawReply>> {
    let mut received = VecDeque::from([client.receive_without_timeout().await]);
    while received.back().is_some_and(Result::is_ok)
        && let Poll::Ready(next) =
            pin!(client.receive_without_timeout()).poll(&mut Context::from_waker(Waker::noop()))
    {
        received.push_back(next);
    }
    received
}

impl Drop for Connection {
    fn drop(&mut self) {
        // Only a socket that is dropped on its host tells its peer.
        let client = self.client.take();
        runner::spawn(async move { drop(client) });
    }
}
