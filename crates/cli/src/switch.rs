//! Asks the NameNode for the switch of a database's mode or key group, and follows its progress.

use std::convert::Infallible;
use std::time::Duration;

use annulet_client::{CallError, Value};
use annulet_cluster::sharding::{SwitchPhase, SwitchProgress};
use annulet_net::clock;

use crate::admin_client::AdminClient;
use crate::args::AdminArgs;
use crate::error::{CliError, CliResult};
use crate::output::ProgressReporter;
use crate::transfer::StopRequest;

/// How long a switch is repeated after `-TRYAGAIN`, in milliseconds.
const RETRY_MS_MAX: u64 = 30_000;
/// The pause before a switch is repeated, and between two queries of its progress.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The requests of one command to the NameNode.
pub(crate) struct Switch<'a> {
    admin: &'a AdminArgs,
    db: u8,
    /// How the user finds out whether the switch has happened.
    advice: &'static str,
    stop: Option<StopRequest>,
}

impl<'a> Switch<'a> {
    pub(crate) fn new(admin: &'a AdminArgs, db: u8, advice: &'static str) -> Self {
        Self { admin, db, advice, stop: None }
    }

    /// Runs a switch that Ctrl-C cancels. Returns the number of keys that it concerned, or `None` if there was nothing to change.
    pub(crate) async fn run(&mut self, command: &[&str]) -> CliResult<Option<u64>> {
        // Until here, Ctrl-C simply ends the process.
        self.stop = Some(StopRequest::listen(self.advice)?);
        match self.request(command).await? {
            Value::Integer(keys) => Ok(u64::try_from(keys).ok()),
            _ => Err(unexpected_reply(command[0])),
        }
    }

    /// Sends a command, and shows the progress until the reply comes. Repeats the command after `-TRYAGAIN`.
    pub(crate) async fn request(&self, command: &[&str]) -> CliResult<Value> {
        let mut observer = AdminClient::connect(self.admin).await?;
        let mut namenode = AdminClient::connect(self.admin).await?.without_timeout();
        let deadline_ms = clock::boot_millis() + RETRY_MS_MAX;
        let unknown_outcome =
            |error: CliError| CliError::Failed(format!("{error}\n{} now.", self.advice));
        loop {
            let reply = tokio::select! {
                reply = namenode.try_call(command) => reply,
                Err(error) = self.observe(&mut observer) => return Err(unknown_outcome(error)),
            };
            match reply {
                Ok(reply) => return Ok(reply),
                Err(CallError::Server(error))
                    if error.code == "TRYAGAIN"
                        && clock::boot_millis() < deadline_ms
                        && !self.is_stop_requested() =>
                {
                    // The last query may have been dropped before its reply.
                    observer = AdminClient::connect(self.admin).await?;
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                Err(CallError::Server(error)) if matches!(&*error.code, "TRYAGAIN" | "ABORTED") => {
                    let reason = error.message;
                    return Err(CliError::Failed(format!("nothing was changed: {reason}")));
                }
                Err(error) => return Err(unknown_outcome(namenode.explain(command, error))),
            }
        }
    }

    fn is_stop_requested(&self) -> bool {
        self.stop.as_ref().is_some_and(StopRequest::is_requested)
    }

    /// Shows the progress of the switch, and cancels the switch after Ctrl-C. Returns only if the NameNode does not answer.
    async fn observe(&self, namenode: &mut AdminClient) -> CliResult<Infallible> {
        let mut reporter = ProgressReporter::new();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if self.is_stop_requested() {
                namenode.call(&["CANCELSWITCH", &self.db.to_string()]).await?;
            }
            let SwitchProgress { switch, copied_permille } = namenode.query(&["SWITCH"]).await?;
            let text = match switch.map(|it| it.phase) {
                Some(SwitchPhase::Measuring) => "measuring the database".to_owned(),
                Some(SwitchPhase::Copying) => format!("copied {} %", copied_permille / 10),
                Some(SwitchPhase::Pausing | SwitchPhase::Closed) | None => "finishing".to_owned(),
            };
            reporter.show(copied_permille.into(), 1000, &text);
        }
    }
}

pub(crate) fn unexpected_reply(verb: &str) -> CliError {
    CliError::Failed(format!("unexpected reply from the NameNode to {verb}"))
}
