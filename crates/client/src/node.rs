//! Keeps the connection to one node: connects, serves requests, and connects again after a pause.

mod session;

use std::io;
use std::sync::Arc;

use annulet_net::Backoff;
use annulet_net::Stream;

use crate::options::{Credentials, Options};
use crate::router::NewNode;
use crate::state::ClientState;
use crate::{CallError, Connection, ServerError};
use session::Session;

pub(crate) use session::{SILENT_TICKS_MAX, ticks};

/// First and longest pause before connecting again.
const RECONNECT_FIRST_MS: u64 = 20;
const RECONNECT_MS_MAX: u64 = 1000;

/// Keeps a connection to the node for as long as it is needed. A connection that was lost is opened again when there is
/// something to send.
pub(crate) async fn serve(shared: Arc<ClientState>, node: NewNode) {
    let mut backoff = Backoff::new(RECONNECT_FIRST_MS, RECONNECT_MS_MAX);
    let mut session = Session::new(shared.clone(), node);
    if shared.options.on_demand && !session.wait_for_work().await {
        return;
    }
    loop {
        match open(session.address(), &shared.options).await {
            Ok(stream) => {
                let served = session.run(stream).await;
                if served.was_useful {
                    backoff.reset();
                }
                tracing::debug!(
                    node = session.address(),
                    reason = served.reason,
                    "connection ended"
                );
            }
            Err(error) => {
                tracing::debug!(node = session.address(), %error, "no connection");
                session.fail(error.to_string());
            }
        }
        tokio::time::sleep(backoff.next_wait()).await;
        if !session.wait_for_work().await {
            return;
        }
    }
}

/// Connects, negotiates the protocol and selects the database before anything else is sent.
pub(crate) async fn open(address: &str, options: &Options) -> Result<Stream, CallError> {
    let connection =
        Connection::connect_with(address, &options.tls, options.connect_timeout).await?;
    let connection = connection.with_call_timeout(options.connect_timeout);
    let mut connection = handshake(connection, options).await?;
    if options.database != 0 {
        connection.call(&["SELECT", &options.database.to_string()]).await?;
    }
    Ok(connection.into_stream())
}

/// Selects RESP3, if the server supports it, and authenticates.
///
/// # Errors
/// See [`CallError`]; a server error when the credentials are refused.
pub(crate) async fn handshake(
    mut connection: Connection,
    options: &Options,
) -> Result<Connection, CallError> {
    let mut hello = vec!["HELLO", "3"];
    if let Some(Credentials { user, password }) = &options.credentials {
        hello.extend(["AUTH", user, password]);
    }
    match connection.call(&hello).await {
        Ok(_) => Ok(connection),
        Err(CallError::Server(error)) if is_resp2_only(&error) => match &options.credentials {
            Some(Credentials { user, password }) => {
                connection.call(&["AUTH", user, password]).await.map(|_| connection)
            }
            None => Ok(connection),
        },
        Err(error) => Err(error),
    }
}

/// Whether this is the answer to HELLO of a server that supports only RESP2.
fn is_resp2_only(error: &ServerError) -> bool {
    error.code == "NOPROTO" || error.is_unknown_command()
}

/// Returns the reason for the end of a connection, for people.
fn describe(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
        _ => error.to_string(),
    }
}
