//! A child process whose output goes to the log, and which never outlives its parent.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;
use std::time::Duration;

use annulet_net::{Backoff, clock, process};

use crate::args::RunChildArgs;
use crate::error::CliError;

/// How often the parent checks whether a child has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The first and the longest pause before a restart, in milliseconds.
const RESTART_FIRST_MS: u64 = 200;
const RESTART_MAX_MS: u64 = 10_000;
/// A process that has run for this many milliseconds is restarted after the first pause again.
const STABLE_MS: u64 = 30_000;
/// The variables of the parent that a child would take for flags.
const FLAG_VARIABLES: [&str; 5] = [
    "ANNULET_NAMENODE",
    "ANNULET_TLS_CA_CERT_FILE",
    "ANNULET_TLS_CERT_FILE",
    "ANNULET_TLS_KEY_FILE",
    "ANNULET_TLS_SERVER_NAME",
];

/// What a child runs.
#[derive(Debug, Clone, Default)]
pub(crate) struct ChildCommand {
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<String>,
    /// Variables that the child gets unless the parent has them. Unlike arguments, they are hidden from other users.
    pub(crate) default_variables: BTreeMap<String, String>,
    /// Whether the child gets exactly those variables, and none of the parent's.
    pub(crate) is_isolated: bool,
    /// Whether the child's stdout goes to the log too, besides its stderr.
    pub(crate) logs_stdout: bool,
}

/// One process of the machine, which may be running or not.
pub(crate) struct ChildProcess {
    /// The name in the log.
    name: &'static str,
    /// The path of this program, from its start: after an upgrade, the system would report the path of a deleted file.
    annulet: PathBuf,
    /// The process, and the thread that copies its output and returns its last message.
    running: Option<(Child, JoinHandle<String>)>,
    backoff: Backoff,
}

impl ChildProcess {
    pub(crate) fn new(name: &'static str, annulet: PathBuf) -> Self {
        let backoff = Backoff::new(RESTART_FIRST_MS, RESTART_MAX_MS);
        Self { name, annulet, running: None, backoff }
    }

    /// Runs the command until it ends. If the future is dropped, the process goes on until [`Self::stop`].
    ///
    /// Must be called on the main thread, because the kernel kills a child when the *thread* ends that has started it.
    ///
    /// # Errors
    /// Unless the process ends with the exit code 0. The text has its last message.
    pub(crate) async fn run(&mut self, command: &ChildCommand) -> Result<(), String> {
        assert!(self.running.is_none(), "{} runs already", self.name);
        assert_eq!(std::thread::current().name(), Some("main"));
        let started_ms = clock::boot_millis();
        self.spawn(command).map_err(|error| format!("cannot start {}: {error}", self.name))?;
        let outcome = self.wait().await;
        if clock::boot_millis() - started_ms >= STABLE_MS {
            self.backoff.reset();
        }
        outcome
    }

    /// Waits before the next start: the longer, the more often the process has failed.
    pub(crate) async fn back_off(&mut self) {
        let pause = self.backoff.next_wait();
        tracing::info!("starting {} again in {:.1} s", self.name, pause.as_secs_f64());
        tokio::time::sleep(pause).await;
    }

    /// Sends SIGTERM if the process runs, and waits until it has ended. Kills it after `timeout`.
    ///
    /// # Errors
    /// When the process was killed, or has ended with an error.
    pub(crate) async fn stop(&mut self, timeout: Duration) -> Result<(), String> {
        // The process id is still the child's, because `wait` forgets a child as soon as it has reaped it.
        if let Some((child, _)) = &self.running {
            process::terminate(child);
        }
        match tokio::time::timeout(timeout, self.wait()).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let _ = self.running.as_mut().map(|(child, _)| child.kill());
                let _ = self.wait().await;
                Err(format!("{} did not stop within {timeout:?}, and was killed", self.name))
            }
        }
    }

    fn spawn(&mut self, child: &ChildCommand) -> io::Result<()> {
        let (output, input) = io::pipe()?;
        let name = self.name;
        let copier = std::thread::Builder::new().spawn(move || copy_to_log(name, output))?;
        let mut command = Command::new(&self.annulet);
        command.args(["run-child", &process::id().to_string()]);
        command.arg(&child.program).arg("--").args(&child.arguments);
        command.env_clear().envs(&child.default_variables);
        command.envs(std::env::vars_os().filter(|_| !child.is_isolated));
        for variable in FLAG_VARIABLES {
            command.env_remove(variable);
        }
        let stdout = if child.logs_stdout { input.try_clone()?.into() } else { Stdio::null() };
        command.stdin(Stdio::null()).stdout(stdout).stderr(input);
        // In a group of its own, the child does not get the Ctrl-C of a terminal, so the parent decides the order of stopping.
        let process = command.process_group(0).spawn()?;
        tracing::info!("started {name} as process {}", process.id());
        self.running = Some((process, copier));
        Ok(())
    }

    async fn wait(&mut self) -> Result<(), String> {
        let status: ExitStatus = loop {
            let Some((child, copier)) = &mut self.running else { return Ok(()) };
            // The output ends first, so the last line is known when the child is reaped.
            match copier.is_finished().then(|| child.try_wait()) {
                Some(Ok(Some(status))) => break status,
                Some(Err(error)) => tracing::warn!("cannot wait for {}: {error}", self.name),
                Some(Ok(None)) | None => {}
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };
        let reason = self.running.take().and_then(|(_, copier)| copier.join().ok());
        match status.code() {
            Some(0) => Ok(()),
            Some(_) => Err(format!("{} has failed: {}", self.name, reason.unwrap_or_default())),
            None => Err(format!("{} has ended ({status})", self.name)),
        }
    }
}

/// Copies the output of a child to stderr, with its name before each line. Returns its last message.
fn copy_to_log(name: &str, output: io::PipeReader) -> String {
    let mut message = String::new();
    let mut is_final = false;
    for line in BufReader::new(output).split(b'\n').map_while(Result::ok) {
        let line = String::from_utf8_lossy(&line);
        // One write for each line keeps the lines of several children apart. stderr may be closed.
        let _ = io::stderr().write_all(format!("{name:<8} | {line}\n").as_bytes());
        if let Some(reason) = fatal_reason(&line) {
            (message, is_final) = (reason, true);
        } else if !is_final {
            message = line.into_owned();
        }
    }
    message
}

/// Returns the reason in a line with which a child gives up. Advice, a usage text or a stack trace may follow such a line.
fn fatal_reason(line: &str) -> Option<String> {
    if let Some(reason) = line.strip_prefix("annulet: ") {
        return Some(reason.to_owned());
    }
    // etcd logs JSON.
    let fields: BTreeMap<String, serde_json::Value> = serde_json::from_str(line).ok()?;
    fields.get("level").filter(|it| *it == "fatal" || *it == "panic")?;
    let text = |name: &str| fields.get(name)?.as_str().map(str::to_owned);
    let versions = fields.keys().filter(|name| name.ends_with("version"));
    let versions = versions.filter_map(|name| Some(format!("{name} is {}", text(name)?)));
    Some(Vec::from_iter(text("msg").into_iter().chain(text("error")).chain(versions)).join("; "))
}

/// Replaces this process with a program that the kernel kills when the parent ends. Returns only if that fails.
///
/// This is a command of its own because code between `fork` and `exec` would need `unsafe`.
pub(crate) fn exec(args: &RunChildArgs) -> CliError {
    let error = match process::die_with_parent() {
        Err(error) => error,
        // The signal does not come if the parent has ended before the call above.
        Ok(()) if std::os::unix::process::parent_id() != args.parent => {
            io::Error::other("its parent has ended")
        }
        Ok(()) => Command::new(&args.program).args(&args.arguments).exec(),
    };
    CliError::Failed(format!("cannot run {}: {error}", args.program.display()))
}
