//! Sends and receives on a connection whose user matches replies to requests, and limits the time.

use tokio::io::{AsyncWriteExt, split};

use super::{Connection, read_value};
use crate::command::Access;
use crate::reply::ReplyDecoder;
use crate::{CallError, Command, Value};

impl Connection {
    /// Sets the longest reply that is accepted, in bytes.
    pub(crate) fn with_reply_limit(mut self, bytes: usize) -> Self {
        self.decoder = ReplyDecoder::with_limit(bytes);
        self
    }

    /// Frees the buffers, which a large value may have grown. There must be no outstanding reply.
    pub(crate) fn free_buffers(&mut self) {
        (self.input, self.output) = Default::default();
    }

    /// Appends a request to the output, which [`Self::receive`] sends.
    pub(crate) fn enqueue(&mut self, command: Command) {
        self.output.extend_from_slice(&command.encode(Access::Write).wire);
    }

    /// Returns the next reply or push, and sends the output meanwhile. An error reply is a [`Value::Error`]. Cancel safe.
    ///
    /// # Errors
    /// When the connection breaks or the reply is invalid; the connection must then be dropped.
    pub(crate) async fn receive(&mut self) -> Result<Value, CallError> {
        let (mut reader, mut writer) = split(&mut self.stream);
        let send = async {
            writer.write_all_buf(&mut self.output).await?;
            writer.flush().await
        };
        tokio::select! {
            biased;
            Err(error) = send => Err(error.into()),
            value = read_value(&mut reader, &mut self.decoder, &mut self.input) => value,
        }
    }
}
