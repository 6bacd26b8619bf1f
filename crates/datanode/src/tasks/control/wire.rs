//! Sends and receives single messages on the link to the NameNode.

use annulet_cluster::message::{ToNameNode, ToNode};
use annulet_net::secret::ClientHandshake;
use annulet_net::{FrameError, FrameWriter};
use annulet_resp::Args;
use std::io;
use tokio::io::AsyncWrite;

use super::{DisconnectReason, Reader, WRITE_TIMEOUT, Writer, broken};

/// Sends a message to the NameNode.
///
/// # Errors
/// When the link is broken, or the message is not taken within [`WRITE_TIMEOUT`]; silence is not noticed while a
/// message is sent.
pub(super) async fn send<W>(writer: &mut FrameWriter<W>, message: &ToNameNode) -> io::Result<()>
where
    W: AsyncWrite + Unpin,
{
    let (verb, body) = message.encode();
    let sent = writer.send([verb.as_bytes(), body.as_bytes()]);
    tokio::time::timeout(WRITE_TIMEOUT, sent)
        .await
        .unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "write timed out")))
}

/// Proves the cluster secret to the NameNode, and checks that the NameNode knows it.
pub(super) async fn prove(
    mut caller: ClientHandshake,
    reader: &mut Reader,
    writer: &mut Writer,
) -> Result<(), DisconnectReason> {
    writer.send(caller.challenge().map(str::as_bytes)).await?;
    let answer = next(reader).await?;
    let proof = caller
        .prove(&answer.iter().collect::<Vec<_>>())
        .map_err(|it| DisconnectReason::Refused(it.to_string()))?;
    writer.send(proof.each_ref().map(String::as_bytes)).await?;
    let answer = next(reader).await?;
    caller
        .check(&answer.iter().collect::<Vec<_>>())
        .map_err(|it| DisconnectReason::Refused(it.to_string()))
}

pub(super) async fn next(reader: &mut Reader) -> Result<Args<'_>, DisconnectReason> {
    match reader.next().await {
        Ok(Some(frame)) => Ok(frame),
        Ok(None) => Err(broken("it closed the link")),
        Err(FrameError::Io(error)) => Err(error.into()),
        Err(FrameError::Protocol(error)) => Err(protocol_mismatch(&error)),
    }
}

/// The error for an answer that no NameNode of this release sends.
pub(super) fn protocol_mismatch(error: &dyn std::fmt::Display) -> DisconnectReason {
    DisconnectReason::Broken(format!(
        "the answer is not from a NameNode of this release; name one with --namenode HOST:PORT ({error})"
    ))
}

pub(super) async fn receive(reader: &mut Reader) -> Result<ToNode, DisconnectReason> {
    let frame = next(reader).await?;
    ToNode::decode(frame.name(), frame.get(1).unwrap_or_default())
        .map_err(|error| protocol_mismatch(&error))
}

#[cfg(test)]
mod tests {
    use annulet_cluster::message::AttemptId;
    use annulet_ring::Generation;

    use super::*;

    #[tokio::test]
    async fn a_link_that_takes_nothing_breaks() {
        let (ours, _nobody_reads) = tokio::io::duplex(1);
        let attempt = AttemptId { generation: Generation(1), number: 1 };
        let query = ToNameNode::Query { attempt, slots: Vec::new() };

        let sent = send(&mut FrameWriter::new(ours), &query).await;

        assert_eq!(sent.map_err(|error| error.kind()), Err(io::ErrorKind::TimedOut));
    }
}
