//! Steps the simulation of a scenario, runs its requests on a client host, and keeps the log of its nodes.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::rc::Rc;
use std::time::Duration;
use std::{env, io, mem};

use annulet_net::sim;
use tokio::sync::mpsc;
use tracing_subscriber::filter::Targets;

use super::node::Node;
use crate::plan::RunPlan;
use crate::run::Simulation;
use crate::world::{TICK, client_name};
use crate::{check, trace};

/// The longest virtual time for which a scenario waits for anything.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause between two checks of a condition is the time waited so far, divided by this number.
const BACK_OFF_DIVISOR: u32 = 20;
/// The number of the host from which a scenario connects.
const CLIENT_HOST: u32 = 99;

/// Work for the client host.
type Task = Pin<Box<dyn Future<Output = ()>>>;

struct Runner {
    simulation: RefCell<Simulation<'static>>,
    tasks: mpsc::UnboundedSender<Task>,
}

thread_local! {
    /// The runner is leaked: its hosts use other thread-local variables, which may be gone when the thread ends.
    static RUNNER: OnceCell<&'static Runner> = const { OnceCell::new() };
    /// The log of each host, by its number.
    static LOGS: RefCell<BTreeMap<u32, String>> = RefCell::default();
}

/// Begins the simulation of this thread. It has only the client host.
pub(super) fn begin(plan: RunPlan) {
    let seed = env::var("ANNULET_SIM_SEED").map_or(Ok(1), |seed| seed.parse());
    let filter = env::var("RUST_LOG").unwrap_or_else(|_| "info".to_owned());
    let filter: Targets = filter.parse().expect("RUST_LOG is a filter");
    mem::forget(tracing::subscriber::set_default(trace::subscriber(&filter, || LogWriter)));

    let mut simulation = Simulation::new(seed.expect("ANNULET_SIM_SEED is a number"), plan);
    let (tasks, mut queue) = mpsc::unbounded_channel::<Task>();
    let world = Rc::clone(&simulation.world);
    simulation.sim.client(client_name(CLIENT_HOST), async move {
        world.boot_client(CLIENT_HOST);
        while let Some(task) = queue.recv().await {
            tokio::task::spawn_local(task);
        }
        Ok(())
    });
    let runner = Box::leak(Box::new(Runner { simulation: RefCell::new(simulation), tasks }));
    assert!(RUNNER.with(|it| it.set(runner).is_ok()), "a scenario starts one cluster");
}

fn runner() -> &'static Runner {
    RUNNER.with(|it| *it.get().expect("the cluster is started"))
}

/// Gives access to the simulation. `work` must not wait.
pub(super) fn with<T>(work: impl FnOnce(&mut Simulation<'static>) -> T) -> T {
    work(&mut runner().simulation.borrow_mut())
}

/// Returns the virtual time since the cluster was started.
pub(super) fn now() -> Duration {
    sim::elapsed()
}

/// Fails the scenario if a checker has found a violation.
#[track_caller]
pub(super) fn assert_no_violations() {
    let violations = with(|simulation| {
        check::check_resets(&mut simulation.checks, &simulation.world);
        let stored = mem::take(&mut simulation.world.disk.content().violations);
        [simulation.checks.violations.lines(), stored].concat()
    });
    assert!(violations.is_empty(), "at {:?}:\n{}", now(), violations.join("\n"));
}

#[track_caller]
fn step() {
    let is_sound = with(|simulation| {
        simulation.faults.end_due(&mut simulation.sim, &simulation.world);
        simulation.step()
    });
    if !is_sound {
        assert_no_violations();
    }
}

/// Lets virtual time pass. This is for faults of a certain length; use [`wait_until`] to wait for a state.
#[track_caller]
pub(super) fn run_for(duration: Duration) {
    let end = now() + duration;
    while now() < end {
        step();
    }
}

/// Runs the simulation until `is_so` returns true. `what` describes that state in the message of a failure.
#[track_caller]
pub(super) fn wait_until(what: &str, mut is_so: impl FnMut() -> bool) {
    let began = now();
    while !is_so() {
        let waited = now() - began;
        assert!(waited < WAIT_MAX, "not within {WAIT_MAX:?} after {began:?}: {what}");
        run_for(TICK.max(waited / BACK_OFF_DIVISOR));
    }
}

/// Runs the simulation until `look` returns a value, and stops right after that step.
#[track_caller]
pub(super) fn step_until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let began = now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(now() - began < WAIT_MAX, "not within {WAIT_MAX:?} after {began:?}: {what}");
        step();
    }
}

/// Starts a task on the client host in the next step.
pub(super) fn spawn(task: impl Future<Output = ()> + 'static) {
    // The queue is closed only after a panic on the client host, which fails the scenario.
    drop(runner().tasks.send(Box::pin(task)));
}

/// Runs `work` on the client host, and the simulation until it has ended.
#[track_caller]
pub(super) fn block_on<T: 'static>(what: &str, work: impl Future<Output = T> + 'static) -> T {
    let result = Rc::new(Cell::new(None));
    let shared = Rc::clone(&result);
    spawn(async move { shared.set(Some(work.await)) });
    step_until(what, || result.take())
}

/// Returns all that the processes of a host have logged.
pub(super) fn log_of(host: u32) -> String {
    LOGS.with_borrow(|logs| logs.get(&host).cloned().unwrap_or_default())
}

/// Keeps each line in the log of the running host, and prints it. The test harness shows the output of a test that fails.
struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let line = String::from_utf8_lossy(bytes);
        let host = sim::host();
        let name = Node::on_host(host).map(Node::name).unwrap_or_default();
        print!("{name:1} {line}");
        LOGS.with_borrow_mut(|logs| logs.entry(host).or_default().push_str(&line));
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
