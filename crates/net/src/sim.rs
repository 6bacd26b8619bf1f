//! The simulated host on which the running code is: its random numbers, clocks and number, and whether it is paused.
//!
//! turmoil runs each host in a tokio runtime of its own, and a new one after each crash; so the runtime's id tells which
//! host is running. Everything here follows from the seed of the run.

pub mod firewall;
pub mod machine;
pub mod thread;
pub mod trap;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, Ipv4Addr};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::runtime::{Handle, Id};

/// The wall time at the beginning of every run, in microseconds since 1970.
const EPOCH_MICROS: u64 = 1_750_000_000_000_000;
/// The time since boot at the beginning of a run.
const UPTIME: Duration = Duration::from_secs(3600);
/// The shortest time that a simulated disk takes before data is durable, and again before it reports that.
const DISK_MICROS_MIN: u64 = 100;
/// The longest time that a simulated disk takes before data is durable, and again before it reports that.
const DISK_MICROS_MAX: u64 = 3000;

/// The random numbers and clock of a host.
#[derive(Debug, Clone)]
struct Host {
    number: u32,
    boot: u32,
    address: IpAddr,
    random: Random,
    skew_ms: i64,
}

/// A boot clock that runs too fast or too slowly.
#[derive(Debug, Clone, Copy, Default)]
struct DriftingClock {
    /// The virtual time at which the rate last changed.
    since: Duration,
    /// The clock's reading at that time.
    reading: Duration,
    /// The error of the rate, in parts per million.
    drift_ppm: i64,
}

impl DriftingClock {
    fn read(&self, now: Duration) -> Duration {
        let micros = now.saturating_sub(self.since).as_micros() as u64;
        let error = micros as i64 * self.drift_ppm / 1_000_000;
        self.reading + Duration::from_micros(micros.saturating_add_signed(error))
    }
}

/// The pause of a process.
#[derive(Debug)]
struct Pause {
    since: Duration,
    /// The tasks that wait for the end of the pause.
    wakers: Vec<Waker>,
}

thread_local! {
    /// The boot clocks that drift, by the number of their host. They outlive its processes.
    static DRIFTING: RefCell<BTreeMap<u32, DriftingClock>> = RefCell::default();
    /// The paused processes, by the number of their host.
    static PAUSED: RefCell<BTreeMap<u32, Pause>> = RefCell::default();
    /// The hosts of the run on this thread, by the runtime that each has now.
    static HOSTS: RefCell<HashMap<Id, Host>> = RefCell::default();
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// Random numbers for code that runs on no host.
    static OUTSIDE: RefCell<Random> = const { RefCell::new(Random(0)) };
}

/// A pseudo-random number generator (splitmix64) with the same results on every machine.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Creates a generator from `seed` and `stream`.
    pub fn new(seed: u64, stream: u64) -> Self {
        let mut random = Self(seed ^ stream.wrapping_mul(0xd6e8_feb8_6659_fd93));
        random.next_u64();
        random
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `end`, which must not be 0.
    pub fn below(&mut self, end: u64) -> u64 {
        self.next_u64() % end
    }

    /// Returns true with a probability of `percent`.
    pub fn percent(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }
}

/// Removes all hosts before a new run on this thread.
pub fn begin(seed: u64) {
    HOSTS.with_borrow_mut(HashMap::clear);
    DRIFTING.with_borrow_mut(BTreeMap::clear);
    PAUSED.with_borrow_mut(BTreeMap::clear);
    firewall::clear();
    machine::clear();
    trap::clear();
    crate::fs::sim::remove_disks();
    OUTSIDE.set(Random::new(seed, u64::MAX));
    NOW.set(Duration::ZERO);
}

/// Assigns the current runtime to a host. `number` and `name` identify the host in the run, `boot` counts its starts.
pub fn boot(seed: u64, number: u32, name: &str, boot: u32, skew_ms: i64) {
    let stream = (u64::from(number) << 32) | u64::from(boot);
    let address = turmoil::lookup(name);
    let host = Host { number, boot, address, random: Random::new(seed, stream), skew_ms };
    thread::clear(number);
    HOSTS.with_borrow_mut(|hosts| {
        hosts.retain(|_, other| other.number != number);
        hosts.insert(Handle::current().id(), host);
    });
}

/// Returns the offset of the running host's wall clock, in milliseconds.
pub fn skew_ms() -> i64 {
    with_host(|host| host.skew_ms).unwrap_or(0)
}

/// Sets the offset of a host's wall clock.
pub fn set_skew_ms(number: u32, skew_ms: i64) {
    HOSTS.with_borrow_mut(|hosts| {
        for host in hosts.values_mut().filter(|host| host.number == number) {
            host.skew_ms = skew_ms;
        }
    });
}

/// Sets the error of the rate of a host's boot clock, in parts per million. The clock does not jump.
pub fn set_drift_ppm(number: u32, drift_ppm: i64) {
    let now = elapsed();
    DRIFTING.with_borrow_mut(|clocks| {
        let clock = clocks.entry(number).or_default();
        *clock = DriftingClock { since: now, reading: clock.read(now), drift_ppm };
    });
}

/// Pauses the process of a host: its sockets and [`pausable`] futures wait, and its clocks stand still.
pub fn pause(number: u32) {
    let pause = Pause { since: elapsed(), wakers: Vec::new() };
    PAUSED.with_borrow_mut(|paused| {
        paused.entry(number).or_insert(pause);
    });
}

/// Ends the pause of a host's process, if any. Its clocks jump to the present.
pub fn resume(number: u32) {
    if let Some(pause) = PAUSED.with_borrow_mut(|paused| paused.remove(&number)) {
        pause.wakers.into_iter().for_each(Waker::wake);
    }
}

/// Whether the process of a host is paused.
pub fn is_paused(number: u32) -> bool {
    PAUSED.with_borrow(|paused| paused.contains_key(&number))
}

/// Is ready unless the process of the current host is paused.
pub(crate) fn poll_running(cx: &mut Context<'_>) -> Poll<()> {
    with_pause(|pause| {
        if !pause.wakers.iter().any(|waker| waker.will_wake(cx.waker())) {
            pause.wakers.push(cx.waker().clone());
        }
    })
    .map_or(Poll::Ready(()), |()| Poll::Pending)
}

/// Polls `future` only while the process of the current host is not paused.
pub async fn pausable<F: Future>(future: F) -> F::Output {
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|cx| {
        std::task::ready!(poll_running(cx));
        future.as_mut().poll(cx)
    })
    .await
}

/// Returns the number of the running host; 0 when none runs.
pub fn host() -> u32 {
    with_host(|host| host.number).unwrap_or(0)
}

/// Returns the address of the running host; 0.0.0.0 when none runs.
fn address() -> IpAddr {
    with_host(|host| host.address).unwrap_or(Ipv4Addr::UNSPECIFIED.into())
}

/// Returns the number of starts of the running host's software; 0 when none runs.
pub fn boot_number() -> u32 {
    with_host(|host| host.boot).unwrap_or(0)
}

/// Returns the virtual time since the run began, by the running host's count; between two steps the value of
/// [`set_now`].
pub fn elapsed() -> Duration {
    turmoil::sim_elapsed().unwrap_or_else(|| NOW.get())
}

/// Sets the virtual time for code that runs on no host, and carries out the retransmissions that are due.
pub fn set_now(elapsed: Duration) {
    NOW.set(elapsed);
    firewall::retransmit(elapsed);
}

pub(crate) fn random_u64() -> u64 {
    with_host(|host| host.random.next_u64())
        .unwrap_or_else(|| OUTSIDE.with_borrow_mut(Random::next_u64))
}

/// Returns the virtual time that the current process sees. Its timers run during a pause, and must not notice that time passes.
fn process_time() -> Duration {
    with_pause(|pause| pause.since).unwrap_or_else(elapsed)
}

pub(crate) fn uptime() -> Duration {
    let now = process_time();
    let clock = DRIFTING.with_borrow(|clocks| match clocks.is_empty() {
        true => None,
        false => clocks.get(&host()).copied(),
    });
    UPTIME + clock.map_or(now, |clock| clock.read(now))
}

pub(crate) fn unix_micros() -> u64 {
    (EPOCH_MICROS + process_time().as_micros() as u64).saturating_add_signed(skew_ms() * 1000)
}

pub(crate) fn disk_latency() -> Duration {
    let micros = DISK_MICROS_MIN + random_u64() % (DISK_MICROS_MAX - DISK_MICROS_MIN);
    Duration::from_micros(micros) + crate::fs::sim::added_latency()
}

fn with_pause<T>(use_it: impl FnOnce(&mut Pause) -> T) -> Option<T> {
    PAUSED.with_borrow_mut(|paused| match paused.is_empty() {
        // Finding the current host takes time.
        true => None,
        false => paused.get_mut(&host()).map(use_it),
    })
}

fn with_host<T>(use_it: impl FnOnce(&mut Host) -> T) -> Option<T> {
    let id = Handle::try_current().ok()?.id();
    HOSTS.with_borrow_mut(|hosts| hosts.get_mut(&id).map(use_it))
}
