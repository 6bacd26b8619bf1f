//! Leaving the cluster: the state of a drain, and the telnet port that starts one.

mod authorization;
pub(crate) mod shutdown;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulet_cluster::message::ToNameNode;
use annulet_net::tcp::{TcpListener, TcpStream};
use annulet_net::{LogRateLimiter, process};
use annulet_resp::ForeignProtocol;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;

use crate::node::Node;
use crate::state::lifecycle::DrainState;
use crate::state::network::ControlLinkState;
use crate::state::stats;

/// Drain connections at a time.
const SESSIONS_MAX: usize = 8;
/// Longest line that is read.
const LINE_BYTES_MAX: usize = 1024;
/// Longer words are not taken for a typing error.
const WORD_BYTES_MAX: usize = 8;
/// A drain connection without input for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The answer to a command that needs a password.
const PASSWORD_PROMPT: &str = "type the password, or a user name, a space and the password:";
/// How often progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

/// Asks the NameNode for a drain unless one is in progress.
pub(crate) async fn request(node: &Node, stay: bool) {
    let asked = node.lifecycle.drain.send_if_modified(|state| match state {
        DrainState::Staying | DrainState::Refused(_) | DrainState::Drained { stay: true } => {
            *state = DrainState::Requested { stay };
            true
        }
        DrainState::Requested { .. }
        | DrainState::Leaving { .. }
        | DrainState::Drained { stay: false } => false,
    });
    if asked {
        // The node holds the receiver.
        let _ = node.network.control.send(ToNameNode::Leave { stay }).await;
    }
}

/// Accepts drain connections until the node stops.
pub(crate) async fn listen(node: Arc<Node>, listener: TcpListener) {
    let sessions = Arc::new(Semaphore::new(SESSIONS_MAX));
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = node.lifecycle.stopped() => return,
        };
        let Ok((stream, peer)) = accepted else {
            tokio::time::sleep(PROGRESS_INTERVAL).await;
            continue;
        };
        let Ok(permit) = Arc::clone(&sessions).try_acquire_owned() else { continue };
        let node = Arc::clone(&node);
        tokio::spawn(async move {
            static LOG: LogRateLimiter = LogRateLimiter::new();
            if let Some(suppressed) = LOG.check() {
                tracing::info!(%peer, suppressed, "drain port: connected");
            }
            if let Err(error) = serve(&node, stream).await {
                tracing::debug!(%peer, %error, "drain port: connection ended");
            }
            drop(permit);
        });
    }
}

async fn serve(node: &Node, mut stream: TcpStream) -> std::io::Result<()> {
    let me = node.topology.me();
    write_line(
        &mut stream,
        &format!("annulet DataNode {}: k = drain and leave, s = status, q = close", me.id),
    )
    .await?;
    let mut lines = LineReader::default();
    // The line with the password. It is checked for each command, because the users may change.
    let mut credential: Option<String> = None;
    // The command that waits for the password.
    let mut pending: Option<String> = None;
    loop {
        let line = match tokio::time::timeout(IDLE_TIMEOUT, lines.next(&mut stream)).await {
            Ok(line) => line?,
            Err(_) => return write_line(&mut stream, "closed: nothing was typed for 60 s").await,
        };
        let mut line = match line {
            InputLine::Closed => return Ok(()),
            InputLine::TooLong => {
                return write_line(
                    &mut stream,
                    "closed: the line is too long; the commands are k, s and q",
                )
                .await;
            }
            InputLine::Typed(line) => line,
        };
        if !authorization::allows(node, credential.as_deref()) {
            let typed = line.trim_end_matches(['\r', '\n']);
            if authorization::allows(node, Some(typed)) {
                credential = Some(typed.to_owned());
                line = pending.take().unwrap_or_else(|| "s".to_owned());
            } else if pending.is_none() && matches!(typed.trim(), "k" | "s") {
                write_line(&mut stream, PASSWORD_PROMPT).await?;
                pending = Some(line);
                continue;
            } else if !matches!(typed.trim(), "q" | "") {
                return refuse_password(node, &mut stream).await;
            }
        }
        match line.trim() {
            "k" => {
                if drain(node, &mut stream).await? {
                    return Ok(());
                }
            }
            "s" => write_line(&mut stream, &status(node)).await?,
            "q" => return Ok(()),
            "" => {}
            line if !is_typed(line) => {
                let what = match ForeignProtocol::of_line(line.as_bytes()) {
                    Some(ForeignProtocol::Http) => "this is not an HTTP port",
                    Some(_) | None => "the commands are k, s and q",
                };
                return write_line(&mut stream, &format!("closed: {what}")).await;
            }
            _ => {
                write_line(&mut stream, "unknown; k = drain and leave, s = status, q = close")
                    .await?
            }
        }
    }
}

/// Answers a wrong password. The connection keeps its permit during the delay, which limits the rate of guesses.
async fn refuse_password(node: &Node, stream: &mut TcpStream) -> std::io::Result<()> {
    static LOG: LogRateLimiter = LogRateLimiter::new();
    LOG.log(|others| tracing::warn!(others, "drain port: wrong password"));
    tokio::time::sleep(Duration::from_millis(node.settings.initial.auth_failure_delay_ms)).await;
    write_line(stream, "closed: wrong password, or the user may not run SHUTDOWN").await
}

/// Drains the node and shows progress. True: it is done, and the connection is to be closed.
async fn drain(node: &Node, stream: &mut TcpStream) -> std::io::Result<bool> {
    tracing::info!("drain requested on the drain port");
    node.lifecycle.drain_sessions.fetch_add(1, Ordering::Relaxed);
    let outcome = report_progress(node, stream).await;
    node.lifecycle.drain_sessions.fetch_sub(1, Ordering::Relaxed);
    outcome
}

/// Asks for the drain and shows its progress, to the last line.
async fn report_progress(node: &Node, stream: &mut TcpStream) -> std::io::Result<bool> {
    let mut state = node.lifecycle.drain.subscribe();
    if *node.network.control_link.borrow() == ControlLinkState::Diverged {
        let line =
            "refused: this node and the cluster have diverged; \"annulet status\" says what to do";
        write_line(stream, line).await?;
        return Ok(false);
    }
    if *node.network.control_link.borrow() != ControlLinkState::Linked {
        let namenode = &node.settings.initial.namenode;
        let reason = "or does not accept this node, and only it can place this node's slots; try again when \"annulet status\" shows this node";
        write_line(stream, &format!("refused: the NameNode at {namenode} is down {reason}"))
            .await?;
        return Ok(false);
    }
    request(node, false).await;
    let mut last_progress = String::new();
    loop {
        let now = state.borrow_and_update().clone();
        match &now {
            DrainState::Refused(reason) => {
                write_line(stream, &format!("refused: {reason}")).await?;
                return Ok(false);
            }
            DrainState::Drained { .. } => {
                write_line(stream, &final_message(node)).await?;
                stream.shutdown().await?;
                return Ok(true);
            }
            DrainState::Staying | DrainState::Requested { .. } | DrainState::Leaving { .. } => {}
        }
        let progress = describe(node, &now);
        if progress != last_progress {
            write_line(stream, &progress).await?;
            last_progress = progress;
        }
        // Ends early when the state changes. When the node has left, the process and the connection end.
        let _ = tokio::time::timeout(PROGRESS_INTERVAL, state.changed()).await;
    }
}

/// Returns the line that reports the end of a drain.
pub(crate) fn final_message(node: &Node) -> String {
    let id = node.topology.me().id;
    let pid = process::id();
    let stays = *node.lifecycle.drain.borrow() == DrainState::Drained { stay: true };
    match node.settings.initial.shares_process {
        _ if stays => {
            format!("drained; {id} holds nothing any more and stays a member (process {pid})")
        }
        false => format!("drained; exiting ({id}, process {pid})"),
        true => format!(
            "drained: {id} holds nothing any more and has left; process {pid} keeps running, other nodes run in it"
        ),
    }
}

/// Returns a status line with the progress of a drain.
pub(crate) fn status(node: &Node) -> String {
    let state = node.lifecycle.drain.borrow().clone();
    describe(node, &state)
}

fn describe(node: &Node, state: &DrainState) -> String {
    // The last measurement: counting the keys now would wait for the lock of every slot.
    let slots = node.topology.slots_owned();
    let keys = node.stats.served.lock().keys;
    let keys = if slots == 0 { 0 } else { keys };
    let moving = stats::get(&node.migration.slots_leaving);
    match state {
        DrainState::Staying => format!("serving: {slots} slots, {keys} keys"),
        DrainState::Requested { .. } => "waiting for the NameNode's permission".to_owned(),
        DrainState::Leaving { evicts_bytes, .. } => {
            let replicas = match node.topology.slots_replicated() {
                0 => String::new(),
                count => format!(", {count} replicas"),
            };
            let left = format!(
                "draining: {slots} slots ({moving} migrating){replicas} and {keys} keys left"
            );
            match evicts_bytes.div_ceil(1_000_000) {
                0 => left,
                mb => format!(
                    "{left}; about {mb} MB of keys will be evicted: the other nodes are full"
                ),
            }
        }
        DrainState::Refused(reason) => {
            format!("serving: {slots} slots, {keys} keys; the last drain was refused: {reason}")
        }
        DrainState::Drained { .. } => final_message(node),
    }
}

async fn write_line(stream: &mut TcpStream, line: &str) -> std::io::Result<()> {
    stream.write_all(format!("{line}\r\n").as_bytes()).await
}

/// Whether a line may have been typed by a person: one short word. HTTP requests and other protocols begin with
/// something else, and a `k` behind that must not drain the node.
fn is_typed(line: &str) -> bool {
    line.len() <= WORD_BYTES_MAX
        && line.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'?')
}

enum InputLine {
    Typed(String),
    TooLong,
    Closed,
}

/// Telnet input, line by line.
#[derive(Default)]
struct LineReader {
    buffer: Vec<u8>,
}

impl LineReader {
    async fn next(&mut self, stream: &mut TcpStream) -> std::io::Result<InputLine> {
        loop {
            if let Some(end) = self.buffer.iter().position(|&byte| byte == b'\n') {
                let line: Vec<u8> = self.buffer.drain(..=end).collect();
                return Ok(InputLine::Typed(
                    String::from_utf8_lossy(&without_telnet_commands(&line)).into_owned(),
                ));
            }
            if self.buffer.len() > LINE_BYTES_MAX {
                return Ok(InputLine::TooLong);
            }
            let mut chunk = [0; 512];
            match stream.read(&mut chunk).await? {
                0 => return Ok(InputLine::Closed),
                length => self.buffer.extend_from_slice(&chunk[..length]),
            }
        }
    }
}

/// Drops the option negotiation that telnet clients mix into what is typed (RFC 854).
fn without_telnet_commands(bytes: &[u8]) -> Vec<u8> {
    const INTERPRET_AS_COMMAND: u8 = 255;
    const WILL: u8 = 251;
    const DONT: u8 = 254;
    let mut typed = Vec::with_capacity(bytes.len());
    let mut rest = bytes.iter().copied();
    while let Some(byte) = rest.next() {
        if byte != INTERPRET_AS_COMMAND {
            // In telnet a carriage return that ends no line is followed by NUL.
            typed.extend((byte != 0).then_some(byte));
            continue;
        }
        // Negotiations have one more byte, the option.
        if rest.next().is_some_and(|command| (WILL..=DONT).contains(&command)) {
            rest.next();
        }
    }
    typed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn telnet_negotiation_is_not_part_of_what_was_typed() {
        assert_eq!(without_telnet_commands(b"\xff\xfb\x01\xff\xfd\x03k\r\n"), b"k\r\n");
        assert_eq!(without_telnet_commands(b"k\xff\xf1\r\n"), b"k\r\n");
        assert_eq!(without_telnet_commands(b"k\xff"), b"k");
        assert_eq!(without_telnet_commands(b"k\r\0\n"), b"k\r\n");
    }

    #[test]
    fn only_a_short_word_is_taken_for_a_slip() {
        for line in ["GET / HTTP/1.1", "Host: localhost:7301", "\x16\x03\x01", "set a 0 0 1", "*1"]
        {
            assert!(!is_typed(line), "{line}");
        }
        for line in ["kk", "S", "help", "quit", "?"] {
            assert!(is_typed(line), "{line}");
        }
    }
}
