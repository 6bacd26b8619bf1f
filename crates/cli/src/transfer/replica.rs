//! Acts as a replica of one source: downloads its snapshot, then spools its replication stream.
//!
//! It runs as a task of its own and never waits for annulet, since a source closes a replica that falls behind.

use std::fs::File;
use std::io::{self, Write};
use std::time::Duration;

use annulet_client::{CallError, Connection};
use annulet_net::Stream;
use annulet_net::clock;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::watch;

use super::source::{SOURCE_TIMEOUT, Source};
use super::spool::Spool;

const READ_BYTES: usize = 256 * 1024;
/// The longest line of a reply, in bytes.
const LINE_BYTES_MAX: u64 = 1024;
const ACK_INTERVAL: Duration = Duration::from_millis(250);
/// For how long a broken link is opened again, in milliseconds.
const RECONNECT_MS_MAX: u64 = 60_000;
const RECONNECT_PAUSE: Duration = Duration::from_millis(200);
/// The length of the mark that ends a snapshot of unknown length, in bytes.
const END_MARK_BYTES: usize = 40;

/// The usual reason why a source closes a link.
const OUTPUT_LIMIT_ADVICE: &str = "A source drops a replica whose unsent writes exceed its client-output-buffer-limit for replicas, and logs that. If so, raise that limit, or use a faster link";

type Link = BufReader<Stream>;

/// What the task and its owner tell each other. Offsets are positions in the replication stream.
#[derive(Default)]
pub(crate) struct ReplicaState {
    pub(crate) downloaded_bytes: u64,
    /// The length of the snapshot; 0 if the source does not say.
    pub(crate) snapshot_bytes: u64,
    /// The snapshot once it is complete, until the owner takes it.
    pub(crate) snapshot: Option<File>,
    pub(crate) replication_id: String,
    /// The end of the spool.
    pub(crate) received_offset: u64,
    /// Up to where annulet has run the commands. Starts at the snapshot; the owner advances it.
    pub(crate) applied_offset: u64,
    /// Why the link is broken, while it is opened again.
    pub(crate) outage: Option<String>,
    /// Why the task has ended.
    pub(crate) failure: Option<String>,
    /// Whether the source waits for its replicas in order to exit. The owner sets it.
    pub(crate) is_source_shutting_down: bool,
}

impl ReplicaState {
    /// Returns the request that acknowledges the applied commands.
    ///
    /// Its offset is wrong by one byte, so that it never equals the source's. FAILOVER hands over to the first replica whose offset
    /// does, and would leave the source without a primary. SHUTDOWN waits for the same condition, and gets the exact offset.
    fn acknowledgement(&self) -> String {
        let offset = self.applied_offset.abs_diff(u64::from(!self.is_source_shutting_down));
        format!("REPLCONF ACK {offset}\r\n")
    }
}

/// The reason why a link has ended.
enum LinkError {
    /// Another connection may continue.
    Broken(String),
    Fatal(String),
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error.to_string())
    }
}

impl From<CallError> for LinkError {
    fn from(error: CallError) -> Self {
        Self::Broken(error.to_string())
    }
}

fn disk_failure(error: io::Error) -> LinkError {
    let folder = std::env::temp_dir();
    LinkError::Fatal(format!(
        "cannot write to {}: {error}; TMPDIR names another folder",
        folder.display()
    ))
}

/// Runs until the link fails for good, and leaves the reason in `state`.
pub(crate) async fn run(source: Source, spool: Spool, state: watch::Sender<ReplicaState>) {
    let reason = match full_sync(&source, &state).await {
        Ok(link) => follow(link, &source, &spool, &state).await,
        Err(LinkError::Broken(reason)) => format!("{reason}. {OUTPUT_LIMIT_ADVICE}"),
        Err(LinkError::Fatal(reason)) => reason,
    };
    state.send_modify(|state| state.failure = Some(reason));
}

/// Opens a link, and returns it with the reply to PSYNC.
async fn psync(source: &Source, position: &str) -> Result<(Link, String), LinkError> {
    let mut stream = source.connect().await?;
    // Valkey sends the types of its version 9 only to replicas that name this version. Redis refuses the option.
    let options = ["REPLCONF capa eof capa psync2", "REPLCONF version 9.0.0"];
    let options = options.map(|line| Vec::from_iter(line.split(' ')));
    Connection::over(&mut stream).pipeline(&options).await?;
    // Until the first acknowledgement, a replica has the offset 0, as does a source that never had a replica.
    let psync = format!("PSYNC {position}\r\n{}", ReplicaState::default().acknowledgement());
    stream.write_all(psync.as_bytes()).await?;
    let mut link = BufReader::with_capacity(READ_BYTES, stream);
    let reply = read_line(&mut link).await?;
    Ok((link, reply))
}

async fn in_time<T>(read: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(SOURCE_TIMEOUT, read).await.map_err(|_| io::ErrorKind::TimedOut)?
}

fn closed() -> LinkError {
    LinkError::Broken("the source has closed the connection".to_owned())
}

/// Returns the next line that is not empty. A source sends empty ones while it prepares a snapshot.
async fn read_line(link: &mut Link) -> Result<String, LinkError> {
    loop {
        let mut line = String::new();
        if in_time((&mut *link).take(LINE_BYTES_MAX).read_line(&mut line)).await? == 0 {
            return Err(closed());
        }
        if !line.trim().is_empty() {
            return Ok(line.trim().to_owned());
        }
    }
}

/// Downloads a snapshot, and returns the link on which the commands after it arrive.
async fn full_sync(
    source: &Source,
    state: &watch::Sender<ReplicaState>,
) -> Result<Link, LinkError> {
    let (mut link, reply) = psync(source, "? -1").await?;
    let position = reply.strip_prefix("+FULLRESYNC ").and_then(|rest| rest.split_once(' '));
    let Some((id, Ok(offset))) = position.map(|(id, offset)| (id, offset.parse())) else {
        return Err(LinkError::Fatal(format!(
            "it refuses PSYNC ({reply}); allow PSYNC and REPLCONF, or export an RDB file and use `annulet restore`"
        )));
    };
    let header = read_line(&mut link).await?;
    let mark = header.strip_prefix("$EOF:").filter(|mark| mark.len() == END_MARK_BYTES);
    let length = header.strip_prefix('$').and_then(|length| length.parse::<u64>().ok());
    if mark.is_none() && length.is_none() {
        return Err(LinkError::Fatal(format!("it sends no snapshot ({header})")));
    }
    let mut file = tempfile::tempfile().map_err(disk_failure)?;
    let mut written = 0;
    let mut tail = Vec::new();
    // After a mark the source sends nothing until the first acknowledgement.
    while length != Some(written) && mark.is_none_or(|mark| tail != mark.as_bytes()) {
        let bytes = in_time(link.fill_buf()).await?;
        let count = length.map_or(u64::MAX, |length| length - written).min(bytes.len() as u64);
        let bytes =
            Some(&bytes[..count as usize]).filter(|it| !it.is_empty()).ok_or_else(closed)?;
        file.write_all(bytes).map_err(disk_failure)?;
        tail.extend_from_slice(&bytes[bytes.len().saturating_sub(END_MARK_BYTES)..]);
        tail.drain(..tail.len().saturating_sub(END_MARK_BYTES));
        link.consume(count as usize);
        written += count;
        state.send_modify(|it| {
            (it.downloaded_bytes, it.snapshot_bytes) = (written, length.unwrap_or(0))
        });
    }
    file.set_len(written - mark.map_or(0, |mark| mark.len() as u64)).map_err(disk_failure)?;
    state.send_modify(|state| {
        (state.snapshot, state.replication_id) = (Some(file), id.to_owned());
        (state.received_offset, state.applied_offset) = (offset, offset);
    });
    Ok(link)
}

/// Spools the stream, through any number of links. Returns why it cannot go on.
async fn follow(
    link: Link,
    source: &Source,
    spool: &Spool,
    state: &watch::Sender<ReplicaState>,
) -> String {
    let mut link = Ok(link);
    let mut broken_at = 0;
    loop {
        let error = match link {
            Ok(link) => {
                state.send_modify(|state| state.outage = None);
                let Err(error) = receive(link, spool, state).await;
                broken_at = clock::boot_millis();
                error
            }
            Err(error) => error,
        };
        match error {
            LinkError::Broken(reason) if clock::boot_millis() < broken_at + RECONNECT_MS_MAX => {
                state.send_modify(|state| state.outage = Some(reason));
            }
            LinkError::Broken(reason) | LinkError::Fatal(reason) => return reason,
        }
        tokio::time::sleep(RECONNECT_PAUSE).await;
        link = partial_sync(source, state).await;
    }
}

/// Opens a link that continues at the end of the spool.
async fn partial_sync(
    source: &Source,
    state: &watch::Sender<ReplicaState>,
) -> Result<Link, LinkError> {
    let position = {
        let state = state.borrow();
        format!("{} {}", state.replication_id, state.received_offset + 1)
    };
    let (link, reply) = psync(source, &position).await?;
    match reply.strip_prefix("+CONTINUE").map(str::trim) {
        Some("") => {}
        Some(id) => state.send_modify(|state| state.replication_id = id.to_owned()),
        None if reply.starts_with('-') => return Err(LinkError::Broken(reply)),
        None => {
            return Err(LinkError::Fatal(format!(
                "the link broke, and the source no longer has the writes since then; raise its repl-backlog-size. {OUTPUT_LIMIT_ADVICE}"
            )));
        }
    }
    Ok(link)
}

async fn receive(
    mut link: Link,
    spool: &Spool,
    state: &watch::Sender<ReplicaState>,
) -> Result<std::convert::Infallible, LinkError> {
    let mut acks = tokio::time::interval(ACK_INTERVAL);
    let mut heard_at = clock::boot_millis();
    acks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            bytes = link.fill_buf() => {
                let bytes = Some(bytes?).filter(|bytes| !bytes.is_empty()).ok_or_else(closed)?;
                spool.append(bytes).map_err(disk_failure)?;
                let count = bytes.len();
                link.consume(count);
                state.send_modify(|state| state.received_offset += count as u64);
                heard_at = clock::boot_millis();
            }
            _ = acks.tick() => {
                if Duration::from_millis(clock::boot_millis() - heard_at) > SOURCE_TIMEOUT {
                    return Err(LinkError::Broken("the source is silent".to_owned()));
                }
                let ack = state.borrow().acknowledgement();
                in_time(link.write_all(ack.as_bytes())).await?;
            }
        }
    }
}
