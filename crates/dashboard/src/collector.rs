//! Polls the leading NameNode and the DataNodes, in separate loops, so that a silent DataNode does not delay the topology.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use annulet_client::Connection;
use annulet_cluster::activity::Activity;
use annulet_cluster::analysis::{Analysis, NodeAnalysis};
use annulet_cluster::coordinator::{NodeRow, Overview};
use annulet_namenode::Observer;
use annulet_net::secret::Secret;
use annulet_net::tls::TlsContext;
use annulet_net::{Stream, clock, leader};
use futures_util::{StreamExt, stream};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use crate::state::{NodeReport, SharedState};

/// Pause between two overviews.
const OVERVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two samples of the charts.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// Pause between two analyses of the cache.
const ANALYSIS_INTERVAL: Duration = Duration::from_secs(10);
/// How long the search for the leader may take, and the whole exchange with a DataNode.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long the leader may take to answer; longer than it waits for its store, so that its error arrives.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);
/// The largest number of DataNodes that are asked at a time.
const QUERIES_MAX: usize = 32;

type QueryResult<T> = Result<T, Box<dyn Error>>;

/// The sources of the dashboard's data, and the state that they update.
pub(crate) struct Collector {
    pub(crate) observer: Observer,
    pub(crate) tls: TlsContext,
    pub(crate) secret: Secret,
    pub(crate) state: SharedState,
}

impl Collector {
    /// Keeps the overview up to date, and never returns.
    pub(crate) async fn poll_leader(&self) {
        let mut connection = None;
        loop {
            match self.overview(&mut connection).await {
                Ok(mut overview) => {
                    // The leader lists the NameNodes only if it has stand-bys.
                    if overview.status.namenodes.is_empty() {
                        overview.status.namenodes = self.observer.namenodes();
                    }
                    self.state.lock().set_overview(overview, clock::unix_millis());
                }
                Err(error) => self.state.lock().error = Some(error.to_string()),
            }
            sleep(OVERVIEW_INTERVAL).await;
        }
    }

    /// Asks this NameNode if it leads. A stand-by asks the leader, and keeps the connection in `idle`.
    async fn overview(&self, idle: &mut Option<Connection>) -> QueryResult<Overview> {
        let reused = idle.take();
        if let Some(access) = self.observer.access()
            && let Some(document) = self.observer.overview().await
        {
            self.state.lock().leader_access = Some(access);
            return Ok(serde_json::from_slice(&document?)?);
        }
        let mut connection = match reused {
            Some(connection) => connection,
            None => {
                let namenodes = self.observer.namenodes();
                let address = namenodes
                    .first()
                    .ok_or("no leader is known; check etcd or the Kubernetes API")?;
                self.authenticate(leader::connect(address, &self.tls, TIMEOUT).await?).await?
            }
        };
        let access = query(&mut connection, &["ACCESS"]).await?;
        self.state.lock().leader_access = Some(access);
        let overview = query(&mut connection, &["OVERVIEW"]).await?;
        *idle = Some(connection);
        Ok(overview)
    }

    /// Adds samples to the history, and never returns.
    pub(crate) async fn poll_datanodes(&self) {
        loop {
            let next_sample = sleep(SAMPLE_INTERVAL);
            let nodes = self.state.lock().nodes_to_poll();
            let mut queries =
                stream::iter(nodes).map(|it| self.report(it)).buffer_unordered(QUERIES_MAX);
            let mut reports = BTreeMap::new();
            while let Some(report) = queries.next().await {
                reports.extend(report);
            }
            self.state.lock().add_sample(reports, clock::unix_millis());
            next_sample.await;
        }
    }

    /// Returns the id and the report of a node; `None` if it does not answer in time.
    async fn report(&self, node: NodeRow) -> Option<(String, NodeReport)> {
        let answer = timeout(TIMEOUT, self.activity(&node.addresses.peer)).await.ok()?;
        let activity = answer
            .inspect_err(|error| tracing::debug!(node = node.id, %error, "ACTIVITY failed"))
            .ok()?;
        Some((node.id, NodeReport { at_boot_ms: clock::boot_millis(), activity }))
    }

    /// Keeps the analysis up to date while a browser shows the dashboard, and never returns.
    pub(crate) async fn poll_analysis(&self) {
        loop {
            let mut nodes = self.state.lock().nodes_to_poll();
            nodes.retain(|node| node.slots + node.replica_slots > 0);
            if nodes.is_empty() || !self.state.lock().is_watched(clock::boot_millis()) {
                self.state.lock().analysis = None;
                sleep(OVERVIEW_INTERVAL).await;
                continue;
            }
            let ask = async |node: NodeRow| {
                let answer = timeout(LEADER_TIMEOUT, self.analysis(&node.addresses.peer)).await;
                (node.id, answer.ok().and_then(Result::ok))
            };
            let answers: Vec<_> =
                stream::iter(nodes).map(ask).buffered(QUERIES_MAX).collect().await;
            self.state.lock().analysis = Some(Analysis::merge(&answers));
            sleep(ANALYSIS_INTERVAL).await;
        }
    }

    async fn analysis(&self, address: &str) -> QueryResult<NodeAnalysis> {
        let stream = self.tls.connect(address, TIMEOUT).await?;
        query(&mut self.authenticate(stream).await?, &["ANALYSIS"]).await
    }

    async fn activity(&self, address: &str) -> QueryResult<Activity> {
        let stream = self.tls.connect(address, TIMEOUT).await?;
        let is_watched = self.state.lock().is_watched(clock::boot_millis());
        let command: &[&str] =
            if is_watched { &["ACTIVITY", "LARGEST-KEYS"] } else { &["ACTIVITY"] };
        query(&mut self.authenticate(stream).await?, command).await
    }

    async fn authenticate(&self, stream: Stream) -> QueryResult<Connection> {
        let mut connection = Connection::over(stream).with_call_timeout(LEADER_TIMEOUT);
        connection.prove(&self.secret).await?;
        Ok(connection)
    }
}

async fn query<T: DeserializeOwned>(
    connection: &mut Connection,
    command: &[&str],
) -> QueryResult<T> {
    let reply = connection.call(command).await?;
    Ok(serde_json::from_slice(reply.as_bytes().ok_or("the reply is no JSON document")?)?)
}
