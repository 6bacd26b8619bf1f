//! Access to a NameNode from its own process, for the dashboard and the scheduled backups.

use std::sync::Weak;

use annulet_cluster::access::ClusterAccess;
use annulet_cluster::coordinator::BackupReport;
use annulet_net::secret::Secret;
use annulet_net::tls::TlsContext;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::event_loop::{LoopInput, StateQuery};
use crate::server::ServerState;

/// A handle that reads the state of a NameNode, and does not keep it running.
#[derive(Debug, Clone)]
pub struct Observer(pub(crate) Weak<ServerState>);

impl Observer {
    /// Returns the certificates and the cluster secret of the NameNode; `None` when it has stopped.
    pub fn credentials(&self) -> Option<(TlsContext, Secret)> {
        self.0.upgrade().map(|shared| (shared.tls.clone(), shared.secret.clone()))
    }

    /// Returns who has unrestricted access to the keys; `None` if this NameNode does not lead.
    pub fn access(&self) -> Option<ClusterAccess> {
        Some(self.0.upgrade()?.leader()?.publisher.access())
    }

    /// Returns the addresses of all NameNodes, the leader first; none with the embedded store.
    pub fn namenodes(&self) -> Vec<String> {
        self.0.upgrade().and_then(|shared| shared.election()).unwrap_or_default().namenodes
    }

    /// Tells the NameNode the present state of this machine's scheduled backups.
    pub fn report_backups(&self, report: BackupReport) {
        if let Some(shared) = self.0.upgrade() {
            shared.locations.set_backups(report);
        }
    }

    /// Returns the state of the cluster's scheduled backups; `None` if this NameNode does not lead.
    pub fn backups(&self) -> Option<BackupReport> {
        BackupReport::of_cluster(&self.cluster_id()?, &self.0.upgrade()?.locations.all())
    }

    /// Returns the id of the cluster; `None` if this NameNode does not lead.
    pub fn cluster_id(&self) -> Option<String> {
        Some(self.0.upgrade()?.leader()?.publisher.cluster_id())
    }

    /// Returns the JSON document of `OVERVIEW`, or its error reply; `None` if this NameNode does not lead.
    pub async fn overview(&self) -> Option<Result<Bytes, annulet_resp::Error>> {
        let shared = self.0.upgrade().filter(|shared| shared.leader().is_some())?;
        let (answer, document) = oneshot::channel();
        let query = LoopInput::StateQuery { what: StateQuery::Overview, answer };
        Some(shared.ask(query, document).await)
    }
}
