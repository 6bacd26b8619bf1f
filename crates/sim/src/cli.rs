//! The command line and its output.

use std::io::{self, Write as _};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use annulet_cluster::mutant::{self, Mutant};
use annulet_cluster::policy::ReplicationMode;
use annulet_sim::{FaultKind, Report, RunOptions, Summary, run, trace};
use clap::Parser;
use tracing_subscriber::filter::Targets;

use crate::seeds::{NOT_RUN, SeedRunner};

/// Selects every mutant on the command line.
const ALL_MUTANTS: &str = "all";
/// A run of this many seeds has every kind of fault.
const SEEDS_FOR_ALL_FAULTS: u64 = 100;
/// How often a long run reports its progress on standard error.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(20);
/// Real time after which a seed counts as hung. Virtual time stands still while a task spins.
const SEED_TIMEOUT: Duration = Duration::from_secs(300);

/// Runs whole clusters, each in one thread, on virtual time and a network that fails.
#[derive(Debug, Parser)]
struct Args {
    /// Number of seeds, beginning with --first.
    #[arg(long, default_value_t = 1)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// No further seed is started after this time.
    #[arg(long)]
    seconds: Option<u64>,
    /// One seed, with its trace.
    #[arg(long)]
    seed: Option<u64>,
    /// Kinds of faults, separated by commas; none with --faults "".
    #[arg(long, value_delimiter = ',', default_values = FaultKind::ALL.map(FaultKind::name), value_parser = fault)]
    faults: Vec<Option<FaultKind>>,
    /// Number of replicas of each slot; by default the seed chooses 0, 1 or 2, and may change that during the run.
    #[arg(long)]
    replicas: Option<usize>,
    /// sync or async; by default the seed chooses.
    #[arg(long)]
    replication: Option<ReplicationMode>,
    /// Whether the DataNodes have data directories; by default the seed chooses, and with --mutants the mutant.
    #[arg(long, value_name = "true|false")]
    data_dirs: Option<bool>,
    /// Whether there are two NameNodes on etcd; by default the seed chooses, and with --mutants the mutant.
    #[arg(long, value_name = "true|false")]
    etcd: Option<bool>,
    /// Whether the DataNodes spill every value after every command; by default the seed chooses, and with --mutants they do not.
    #[arg(long, value_name = "true|false")]
    spill: Option<bool>,
    /// Whether the DataNodes compress every string after every command; by default the seed chooses, and with --mutants they do not.
    #[arg(long, value_name = "true|false")]
    compress: Option<bool>,
    /// Whether the near cache is on, and clients read hot keys; by default the seed chooses, and with --mutants it is on only for M32.
    #[arg(long)]
    near_cache: Option<bool>,
    /// Whether an administrator keeps switching the mode of database 15; by default the seed chooses, and with --mutants only M33 and M41 have switches.
    #[arg(long, value_name = "true|false")]
    switches: Option<bool>,
    /// Whether the DataNodes have small, unequal memory limits and are full; by default the seed chooses, and with --mutants only M39 has them.
    #[arg(long, value_name = "true|false")]
    full: Option<bool>,
    /// Print a line for each seed, not only for those with violations.
    #[arg(long)]
    verbose: bool,
    /// Run wrong variants of the protocol, all or the named ones: finds a seed that detects each.
    #[arg(long, value_name = "M1,M2...", value_delimiter = ',', num_args = 0..=1, default_missing_value = ALL_MUTANTS, value_parser = mutants_named)]
    mutants: Vec<Vec<Mutant>>,
    /// Seeds that run at the same time; by default as many as there are processors.
    #[arg(long)]
    jobs: Option<usize>,
    /// With --seed: print only the report, for a program.
    #[arg(long)]
    report: bool,
    /// Filter of the trace, as in RUST_LOG.
    #[arg(long, default_value = "info")]
    trace: Targets,
}

pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    let chosen: Vec<Mutant> = args.mutants.concat();
    let faults: Vec<FaultKind> = args.faults.iter().flatten().copied().collect();
    let Args {
        replicas,
        replication,
        data_dirs,
        etcd,
        spill,
        compress,
        near_cache,
        switches,
        full,
        ..
    } = args;
    let mut options = RunOptions {
        faults,
        replicas,
        replication,
        data_dirs,
        etcd,
        spill,
        compress,
        near_cache,
        switches,
        full,
    };
    let outcome = match args.seed {
        Some(seed) => {
            let mutant = chosen.first().copied();
            mutant::choose(mutant);
            options.data_dirs = data_dirs.or(mutant.map(Mutant::needs_data_dir));
            options.etcd = etcd.or(mutant.map(Mutant::needs_etcd));
            options.spill = spill.or(mutant.map(|_| false));
            options.compress = compress.or(mutant.map(|_| false));
            options.near_cache = near_cache.or(mutant.map(|it| it == Mutant::M32));
            options.switches =
                switches.or(mutant.map(|it| matches!(it, Mutant::M33 | Mutant::M41)));
            options.full = full.or(mutant.map(|it| it == Mutant::M39));
            // M4 shows only if an owner loses the NameNode and still reaches its sync replicas, which is rare among all faults.
            // M91 and M92 show only if a link breaks and no failover follows.
            if matches!(mutant, Some(Mutant::M4 | Mutant::M91 | Mutant::M92))
                && options.faults == FaultKind::ALL
            {
                options.faults = match mutant {
                    Some(Mutant::M4) => vec![FaultKind::Partition, FaultKind::Cut],
                    _ => vec![FaultKind::Partition],
                };
                options.replicas = replicas.or(Some(1));
                options.replication = replication.or(Some(ReplicationMode::Sync));
            }
            // M44 and M45 show only if a node with the only copy of its slots is silent for long.
            if matches!(mutant, Some(Mutant::M44 | Mutant::M45)) {
                options.replicas = replicas.or(Some(0));
            }
            one(seed, &options, (!args.report).then_some(&args.trace))
        }
        None => {
            let processors = || std::thread::available_parallelism().map_or(1, usize::from);
            let seeds = SeedRunner {
                range: args.first..args.first + args.seeds,
                time: args.seconds.map(Duration::from_secs),
                options,
                jobs: args.jobs.unwrap_or_else(processors).max(1),
                mutant: None,
            };
            match chosen.is_empty() {
                true => all(&seeds, args.verbose),
                false => mutants(&seeds, &chosen),
            }
        }
    };
    match outcome {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("annulet-sim: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs one seed in this process and prints its trace and its report, or without a trace the report for a program.
fn one(seed: u64, options: &RunOptions, trace: Option<&Targets>) -> io::Result<bool> {
    let started = Instant::now();
    if let Some(filter) = trace {
        trace::start(filter);
    }
    std::thread::Builder::new().spawn(move || {
        std::thread::sleep(SEED_TIMEOUT);
        eprintln!("seed {seed} has not ended after {SEED_TIMEOUT:?}; a task may be in a busy loop");
        std::process::exit(1);
    })?;
    let report = run(seed, options);
    match trace {
        Some(_) => {
            let mut summary = Summary::default();
            summary.add(&report);
            println!("{report}");
            print_violations(&report);
            print_summary(&summary, started.elapsed());
        }
        // The reader may have closed the pipe.
        None => drop(writeln!(io::stdout(), "{}", serde_json::to_string(&report)?)),
    }
    Ok(report.violations.is_empty())
}

/// Parses a kind of fault; an empty word selects none.
fn fault(name: &str) -> Result<Option<FaultKind>, String> {
    match FaultKind::ALL.into_iter().find(|kind| kind.name() == name) {
        None if !name.is_empty() => {
            Err(format!("there are {}", FaultKind::ALL.map(FaultKind::name).join(", ")))
        }
        kind => Ok(kind),
    }
}

/// Parses the name of a mutant, or "all".
fn mutants_named(name: &str) -> Result<Vec<Mutant>, String> {
    let is_named = |mutant: &Mutant| name == ALL_MUTANTS || name == format!("{mutant:?}");
    let named: Vec<Mutant> = Mutant::ALL.into_iter().filter(is_named).collect();
    match named.is_empty() {
        true => Err(format!("there are {:?}", Mutant::ALL)),
        false => Ok(named),
    }
}

/// Runs all seeds and prints their results. False after a violation, or if a kind of fault never occurred (I26).
fn all(seeds: &SeedRunner, verbose: bool) -> io::Result<bool> {
    let started = Instant::now();
    let mut told = started;
    let mut summary = Summary::default();
    for report in seeds.run()? {
        if verbose || !report.violations.is_empty() {
            println!("{report}");
        }
        print_violations(&report);
        summary.add(&report);
        if told.elapsed() >= PROGRESS_INTERVAL {
            told = Instant::now();
            eprintln!("{}", summary.line(started.elapsed()));
        }
    }
    print_summary(&summary, started.elapsed());
    let has_fired = |kind: &&FaultKind| {
        summary.faults.keys().any(|name| name.split(' ').next() == Some(kind.name()))
    };
    let missing: Vec<&str> = seeds
        .options
        .faults
        .iter()
        .filter(|kind| !kind.needs_data_dir() || seeds.options.data_dirs != Some(false))
        .filter(|kind| !kind.needs_etcd() || seeds.options.etcd != Some(false))
        .filter(|kind| !has_fired(kind))
        .map(|kind| kind.name())
        .collect();
    let is_enough = summary.ran < SEEDS_FOR_ALL_FAULTS || missing.is_empty();
    if !is_enough {
        println!("I26: these faults never occurred: {}", missing.join(", "));
    }
    Ok(summary.failed == 0 && summary.unchecked == 0 && is_enough)
}

fn print_summary(summary: &Summary, took: Duration) {
    for (fault, count) in &summary.faults {
        println!("{count:>8} {fault}");
    }
    for (action, count) in &summary.operator_actions {
        println!("{count:>8} times the operator {action}");
    }
    println!("{}", summary.excuses());
    println!("{}", summary.line(took));
}

fn print_violations(report: &Report) {
    for violation in &report.violations {
        println!("seed {}: {violation}", report.seed);
    }
}

/// Prints for each mutant a seed that detects it, and the violation. False if one was not detected.
fn mutants(seeds: &SeedRunner, chosen: &[Mutant]) -> io::Result<bool> {
    let mut all_killed = true;
    for &mutant in chosen {
        let seeds = SeedRunner { mutant: Some(mutant), ..seeds.clone() };
        let mut ran = 0;
        let found = seeds.run()?.find_map(|report| {
            ran += 1;
            let found = |violation: &String| !violation.starts_with(NOT_RUN);
            Some((report.seed, report.violations.into_iter().find(found)?))
        });
        match found {
            Some((seed, violation)) => {
                println!("{mutant:?}: killed after {ran} seeds by seed {seed}: {violation}");
            }
            None => {
                all_killed = false;
                println!("{mutant:?}: alive after {ran} seeds");
            }
        }
    }
    Ok(all_killed)
}
