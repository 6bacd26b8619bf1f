//! Tells the leader where all NameNodes run, so that `STATUS` can name the single points of failure.
//!
//! Each stand-by that could take over sends `STANDBY json` to the leader twice a second, after it has proved the cluster secret. The
//! leader keeps the reports in memory only. So this works in the same way with every store, and costs no write.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use annulet_cluster::coordinator::{BackupReport, Event, NameNodeLocation};
use annulet_net::secret::{CLIENT_IDENTITY, ClientHandshake};
use annulet_net::{FrameReader, FrameWriter};
use annulet_net::{LogRateLimiter, Stream, clock, leader, sanitize, task, tcp};
use annulet_resp::{Limits, OwnedArgs};
use annulet_ring::FailureDomain;
use tokio::io::{ReadHalf, WriteHalf};

use crate::Config;
use crate::etcd::Etcd;
use crate::event_loop::LoopInput;
use crate::server::ServerState;

/// How often a stand-by reports to the leader, and the leader passes the reports to its coordinator.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// How long a report may take, with the connection and the handshake.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// A stand-by counts for this long after its last report, in milliseconds.
const REPORT_LIFETIME_MS: u64 = 2500;
/// The number of failed reports in a row after which a stand-by logs a warning. A few fail at every change of the leader.
const FAILURES_BEFORE_WARNING: u32 = 20;
/// How often a NameNode checks which members of etcd answer.
const ETCD_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The leader keeps the reports of at most this many stand-bys.
const STANDBYS_MAX: usize = 64;
/// A NameNode remembers at most this many IP addresses of its machine.
const LOCAL_IPS_MAX: usize = 16;

/// The location of this NameNode, and those that stand-bys have reported to it.
#[derive(Debug)]
pub(crate) struct NameNodeLocations(Mutex<KnownLocations>);

#[derive(Debug)]
struct KnownLocations {
    /// Its field `backups` is as of `backups_ms`, in boot time.
    own: NameNodeLocation,
    backups_ms: u64,
    /// The last report of each stand-by with its boot time in milliseconds, by the stand-by's address.
    standbys: BTreeMap<String, (NameNodeLocation, u64)>,
}

impl KnownLocations {
    /// Returns the location of this NameNode. Its newest backup grows older also while nothing is reported.
    fn own(&self) -> NameNodeLocation {
        let mut own = self.own.clone();
        if let Some(newest) = own.backups.as_mut().and_then(|it| it.newest.as_mut()) {
            newest.age_s += clock::boot_millis().saturating_sub(self.backups_ms) / 1000;
        }
        own
    }
}

impl NameNodeLocations {
    /// Creates the locations of a NameNode that listens on `local`.
    pub(crate) fn new(config: &Config, local: SocketAddr) -> Self {
        let address = config.announced_address(local);
        let announced_host = address.rsplit_once(':').map_or("", |(host, _)| host);
        let domain = FailureDomain {
            zone: config.zone.clone().unwrap_or_default(),
            host: config.host.clone().unwrap_or_else(|| announced_host.to_owned()),
        };
        // For the leader, a loopback address would name its own machine.
        let as_seen_by_others = |member: &str| match member.rsplit_once(':') {
            Some((_, port)) if tcp::names_loopback(member) && !tcp::names_loopback(&address) => {
                format!("{announced_host}:{port}")
            }
            Some(_) | None => member.to_owned(),
        };
        let etcd = config.etcd.iter().flat_map(|it| leader::split(it)).map(as_seen_by_others);
        let etcd = etcd.collect();
        let own = NameNodeLocation { address, domain, etcd, ..NameNodeLocation::default() };
        Self(Mutex::new(KnownLocations { own, backups_ms: 0, standbys: BTreeMap::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, KnownLocations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes the local address of a connection. A NameNode that listens on all addresses announces its host name, and only such an
    /// address shows that a DataNode is on the same machine.
    pub(crate) fn note_local_address(&self, address: io::Result<SocketAddr>) {
        let Some(ip) = tcp::routable_host(address) else { return };
        let local_ips = &mut self.lock().own.local_ips;
        if local_ips.len() < LOCAL_IPS_MAX {
            local_ips.insert(ip);
        }
    }

    /// Stores the present state of this machine's scheduled backups.
    pub(crate) fn set_backups(&self, report: BackupReport) {
        let known = &mut *self.lock();
        (known.own.backups, known.backups_ms) = (Some(report), clock::boot_millis());
    }

    /// Stores the report of a stand-by.
    pub(crate) fn add_standby(&self, location: NameNodeLocation) {
        let standbys = &mut self.lock().standbys;
        if standbys.len() < STANDBYS_MAX || standbys.contains_key(&location.address) {
            standbys.insert(location.address.clone(), (location, clock::boot_millis()));
        }
    }

    /// Returns the location of this NameNode, followed by those of the stand-bys that have reported recently.
    pub(crate) fn all(&self) -> Vec<NameNodeLocation> {
        let now_ms = clock::boot_millis();
        let known = &mut *self.lock();
        known.standbys.retain(|_, (_, reported_ms)| now_ms < *reported_ms + REPORT_LIFETIME_MS);
        [known.own()].into_iter().chain(known.standbys.values().map(|(it, _)| it.clone())).collect()
    }
}

/// Reports this NameNode's location to the leader while it is a stand-by, and all locations to the coordinator while it leads.
pub(crate) async fn report_locations(shared: &ServerState) -> Infallible {
    static LOG: LogRateLimiter = LogRateLimiter::new();
    let mut connection = None;
    let mut failures: u32 = 0;
    loop {
        // A stand-by without a lease could not take over.
        let election = shared.election().filter(|it| it.has_lease() && !it.is_own_address_first);
        if let Some(leader) = shared.leader() {
            connection = None;
            let event = Event::NameNodesLocated(shared.locations.all());
            // A full inbox misses only this report.
            drop(leader.inbox.try_send(LoopInput::Event(event)));
        } else if let Some(address) = election.and_then(|it| it.namenodes.into_iter().next()) {
            let report = report(shared, &address, connection.take());
            let outcome = tokio::time::timeout(REPORT_TIMEOUT, report).await;
            failures = if matches!(outcome, Ok(Ok(_))) { 0 } else { failures.saturating_add(1) };
            match outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(open) => connection = Some(open),
                Err(error) if failures >= FAILURES_BEFORE_WARNING => LOG.log(|others| {
                    tracing::warn!(%error, others, "cannot report to the leader {address}, so \"annulet status\" does not count this stand-by");
                }),
                Err(_) => {}
            }
        }
        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}

/// Keeps the members of etcd that do not answer in this NameNode's location, until the NameNode has ended.
pub(crate) async fn check_etcd_members(shared: Weak<ServerState>, etcd: Arc<dyn Etcd>) {
    loop {
        let client = Arc::clone(&etcd);
        let silent = task::spawn_on_disk(move || client.silent_members()).await.unwrap_or_default();
        let Some(shared) = shared.upgrade() else { return };
        {
            let own = &mut shared.locations.lock().own;
            own.silent_etcd =
                silent.iter().filter_map(|index| own.etcd.get(*index).cloned()).collect();
        }
        drop(shared);
        tokio::time::sleep(ETCD_CHECK_INTERVAL).await;
    }
}

/// Sends one report to the leader at `address`, over `open` if that leads there. Returns the connection for the next report.
async fn report(
    shared: &ServerState,
    address: &str,
    open: Option<LeaderConnection>,
) -> io::Result<LeaderConnection> {
    let mut connection = match open.filter(|it| it.address == address) {
        Some(connection) => connection,
        None => LeaderConnection::open(shared, address).await?,
    };
    let document = crate::publisher::json(&shared.locations.lock().own());
    match connection.call([b"STANDBY".as_slice(), &document]).await?.as_args().name() {
        b"+OK" => Ok(connection),
        refusal => Err(io::Error::other(sanitize(refusal))),
    }
}

/// A stand-by's connection to the leader.
struct LeaderConnection {
    address: String,
    reader: FrameReader<ReadHalf<Stream>>,
    writer: FrameWriter<WriteHalf<Stream>>,
}

impl LeaderConnection {
    /// Connects to the leader, and proves the cluster secret.
    async fn open(shared: &ServerState, address: &str) -> io::Result<Self> {
        let stream = tcp::connect(address, REPORT_TIMEOUT).await?;
        shared.locations.note_local_address(stream.local_addr());
        let (read, write) = tokio::io::split(shared.tls.handshake(address, stream).await?);
        let mut connection = Self {
            address: address.to_owned(),
            reader: FrameReader::new(read, Limits::unauthenticated()),
            writer: FrameWriter::new(write),
        };
        let mut caller = ClientHandshake::new(shared.secret.clone(), CLIENT_IDENTITY);
        let answer = connection.call(caller.challenge().map(str::as_bytes)).await?;
        let proof = caller.prove(&Vec::from_iter(answer.as_args().iter()));
        let proof = proof.map_err(io::Error::other)?;
        let answer = connection.call(proof.each_ref().map(String::as_bytes)).await?;
        caller.check(&Vec::from_iter(answer.as_args().iter())).map_err(io::Error::other)?;
        Ok(connection)
    }

    /// Sends a request, and returns the words of the answer. A simple reply such as `+OK` is read as an inline frame.
    async fn call<const N: usize>(&mut self, request: [&[u8]; N]) -> io::Result<OwnedArgs> {
        self.writer.send(request).await?;
        let answer = self.reader.next().await.map_err(io::Error::other)?;
        Ok(answer.ok_or(io::ErrorKind::UnexpectedEof)?.to_owned())
    }
}
