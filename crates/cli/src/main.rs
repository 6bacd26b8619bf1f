//! The annulet binary: `dev`, `server`, `namenode`, `datanode` and the admin commands.
//!
//! | module | what it does |
//! |---|---|
//! | `args` | defines the command line and its help |
//! | `commands` | runs the commands, with one file for each |
//! | `config` | merges the defaults, a settings file or `redis.conf`, the environment and the flags |
//! | `secret`, `tls`, `certificates` | find the cluster secret, read the TLS options, and issue certificates |
//! | `supervisor` | runs the processes of one machine for `annulet server`, including etcd and the scheduled backups |
//! | `transfer` | has what `backup`, `restore`, `import` and `export` share |
//! | `admin_client`, `switch` | send requests to the NameNode, and follow the switch of a database |
//! | `kubernetes` | asks whether this pod is being removed, or will return |
//! | `output`, `error`, `logging` | write tables, error messages and logs |
//! | `allocator`, `signals` | set up the process |

mod admin_client;
mod allocator;
mod args;
mod certificates;
mod commands;
mod config;
mod error;
mod kubernetes;
mod logging;
mod output;
mod secret;
mod signals;
mod supervisor;
mod switch;
mod tls;
mod transfer;

use std::future::Future;
use std::io::Write;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};

use args::{Cli, Command};
use error::{CliError, CliResult};

/// Threads for control work (heartbeats, migration control); clients are served by workers of their own.
const CONTROL_THREADS: usize = 2;

fn main() -> ExitCode {
    annulet_net::process::set_allocator_stats_hook(allocator::stats);
    annulet_net::process::set_retention_hook(allocator::retain_free_pages);
    let cli = Cli::from_words(std::env::args_os())
        .unwrap_or_else(|error| with_config_tip(without_urls(error)).exit());
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if error != CliError::OutputClosed {
                // stderr may be closed.
                let _ = writeln!(std::io::stderr(), "annulet: {error}");
            }
            ExitCode::from(error.exit_code())
        }
    }
}

/// Hides a rejected argument that may have a password: a URL, or an address with a login.
fn without_urls(mut error: clap::Error) -> clap::Error {
    for kind in [ContextKind::InvalidValue, ContextKind::InvalidArg, ContextKind::InvalidSubcommand]
    {
        let rejected = error.get(kind).map(ToString::to_string).unwrap_or_default();
        if rejected.contains("://") || rejected.contains('@') {
            error.insert(kind, ContextValue::String("<URL>".to_owned()));
            error.remove(ContextKind::Suggested);
        }
    }
    error
}

/// Adds a tip to the error for a `redis.conf` that is given without `--config`, as `redis-server` takes it.
fn with_config_tip(mut error: clap::Error) -> clap::Error {
    let rejected = error.get(ContextKind::InvalidArg).or(error.get(ContextKind::InvalidSubcommand));
    if let Some(file) = rejected.map(ToString::to_string).filter(|it| it.ends_with(".conf")) {
        let tip = format!("give the file with --config, as in 'annulet dev --config {file}'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn run(Cli { mut command, log_level }: Cli) -> CliResult {
    command.apply_cluster_config()?;
    let log_level = log_level.as_deref();
    // A DataNode starts to log when it has read its settings, which may have a `loglevel`.
    if !matches!(command, Command::Dev(_) | Command::Datanode(_) | Command::RunChild(_)) {
        logging::start(log_level)?;
    }
    match command {
        Command::Dev(args) => on_runtime(commands::dev::run(&args, log_level)),
        Command::Init(args) => commands::init::run(&args),
        Command::Renew(args) => commands::renew::run(&args),
        Command::Server(args) => on_runtime(commands::server::run(&args, log_level)),
        Command::Recover(args) => on_runtime(commands::recover::run(&args)),
        Command::RunChild(args) => Err(supervisor::child::exec(&args)),
        Command::Namenode(args) => on_runtime(commands::namenode::run(&args)),
        Command::Datanode(args) => on_runtime(commands::datanode::run(&args, log_level)),
        Command::Status(args) => on_runtime(commands::status::run(&args)),
        Command::Nodes(args) => on_runtime(commands::nodes::run(&args)),
        Command::Analyze(args) => on_runtime(commands::analyze::run(&args)),
        Command::Ring(args) => on_runtime(commands::ring::run(&args)),
        Command::Forget(args) => on_runtime(commands::forget::run(&args)),
        Command::Drain(args) => on_runtime(commands::drain::run(&args)),
        Command::Rebalance(args) => on_runtime(commands::rebalance::run(&args)),
        Command::Shard(args) => on_runtime(commands::shard::run(&args, true)),
        Command::Unshard(args) => on_runtime(commands::shard::run(&args, false)),
        Command::Group(command) => on_runtime(commands::group::run(command)),
        Command::ResetUsers(args) => on_runtime(commands::reset_users::run(&args)),
        Command::Watch(args) => on_runtime(commands::watch::run(&args)),
        Command::Backup(args) => on_runtime(commands::backup::run(&args)),
        Command::Restore(args) => on_runtime(commands::restore::run(&args)),
        Command::Import(args) => on_runtime(commands::import::run(&args)),
        Command::Export(args) => on_runtime(commands::export::run(&args)),
        Command::Completions(args) => commands::completions::run(&args),
        Command::ManPages(args) => commands::man_pages::run(&args),
    }
}

/// Runs a command; tasks that it has started end with it.
fn on_runtime(command: impl Future<Output = CliResult>) -> CliResult {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(CONTROL_THREADS)
        .thread_name("annulet-control")
        .enable_all()
        .build()
        .map_err(|error| CliError::Failed(format!("cannot start the control threads: {error}")))?;
    let outcome = runtime.block_on(command);
    runtime.shutdown_background();
    outcome
}
