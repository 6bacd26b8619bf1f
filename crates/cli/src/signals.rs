//! Handles SIGINT and SIGTERM, which both stop the process, and SIGHUP, which a closed terminal sends.

use std::io;

use annulet_net::clock;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Signals within this time count as one: a terminal or a wrapper such as timeout(1) often signals a process and its
/// group.
const REPEAT_MS: u64 = 1_000;

/// The reaction to a closed terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HangupAction {
    /// The process continues, since others use it.
    Ignore,
    /// The default of the system: the process ends, unless nohup(1) has started it.
    Terminate,
}

/// Receives the signals that stop the process.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// `None`: the system handles it.
    hangup: Option<Signal>,
    received_ms: Option<u64>,
}

impl StopSignals {
    /// Begins to receive signals, which do not end the process by themselves any more.
    ///
    /// # Errors
    /// When the operating system refuses.
    pub(crate) fn listen(on_hangup: HangupAction) -> io::Result<Self> {
        // With a handler, which outlasts this value, a write beyond `ulimit -f` fails like one to a full disk.
        drop(signal(SignalKind::from_raw(annulet_net::process::FILE_SIZE_SIGNAL))?);
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: match on_hangup {
                HangupAction::Ignore => Some(signal(SignalKind::hangup())?),
                HangupAction::Terminate => None,
            },
            received_ms: None,
        })
    }

    /// Waits until the process is asked to stop, and returns the name of the signal.
    pub(crate) async fn next(&mut self) -> &'static str {
        loop {
            let name = tokio::select! {
                _ = self.interrupt.recv() => "Ctrl-C",
                _ = self.terminate.recv() => "SIGTERM",
                () = receive(&mut self.hangup) => {
                    tracing::info!("SIGHUP ignored; SIGTERM stops this process");
                    continue;
                }
            };
            let now_ms = clock::boot_millis();
            if self.received_ms.is_none_or(|received_ms| now_ms >= received_ms + REPEAT_MS) {
                self.received_ms = Some(now_ms);
                return name;
            }
        }
    }
}

/// Waits for a signal; for ever if it is `None`.
async fn receive(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => drop(signal.recv().await),
        None => std::future::pending().await,
    }
}
