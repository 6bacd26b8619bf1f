//! The read-only web dashboard that the NameNode's process serves.
//!
//! ```text
//!   leading NameNode --OVERVIEW--> collector --> state --> routes --> browser (assets/)
//!   each DataNode ----ACTIVITY-------^
//! ```
//!
//! All of it runs on one thread of its own. Browsers only read what has been collected, so they cause no request in the cluster.
//! While a browser is reading, the collector also asks the DataNodes to scan for their largest keys.

mod access;
mod collector;
mod events;
mod routes;
mod state;
#[cfg(test)]
mod tests;
mod throttle;

use std::io;

use annulet_namenode::{Config, ConfigError, NameNode, StartError};
use annulet_net::tcp::{self, ReservedPort};
use annulet_net::{http, task};

use crate::access::AccessPolicy;
use crate::collector::Collector;
use crate::state::SharedState;

/// A dashboard whose port is bound, and not open yet.
pub struct Dashboard {
    address: String,
    port: ReservedPort,
    access: AccessPolicy,
}

impl Dashboard {
    /// Checks the settings of the dashboard and binds its port. Returns `None` if it is off.
    ///
    /// # Errors
    /// When the address cannot be used, or other machines could reach it without a password.
    pub fn reserve(config: &Config) -> Result<Option<Self>, StartError> {
        let Some(address) = config.dashboard_listen.clone().filter(|it| it != "off") else {
            return Ok(None);
        };
        if config.dashboard_password.is_none() && !tcp::is_loopback(&address)? {
            return Err(ConfigError::NoDashboardPassword(address).into());
        }
        let access = AccessPolicy::new(config.dashboard_password.as_deref());
        Ok(Some(Self { port: tcp::reserve(&address)?, address, access }))
    }

    /// Serves the dashboard until the process ends, with HTTPS if `namenode` has TLS. Returns its URL.
    ///
    /// # Errors
    /// When the thread cannot be spawned, or the NameNode has stopped.
    pub fn serve(self, namenode: &NameNode) -> Result<String, StartError> {
        let observer = namenode.observer();
        let (tls, secret) =
            observer.credentials().ok_or_else(|| io::Error::other("the NameNode has stopped"))?;
        let url =
            format!("{}://{}/", if tls.is_enabled() { "https" } else { "http" }, self.address);
        task::thread("annulet-dashboard", async move || {
            let listener = match self.port.listen() {
                Ok(listener) => listener,
                Err(error) => return tracing::error!(%error, "cannot open the dashboard's port"),
            };
            let collector = Collector { observer, tls, secret, state: SharedState::default() };
            let router = routes::router(self.access, collector.state.clone());
            let handler = async move |request| routes::respond(&router, request).await;
            tokio::join!(
                http::serve_requests(&listener, &collector.tls, handler),
                collector.poll_leader(),
                collector.poll_datanodes(),
                collector.poll_analysis(),
            );
        })?;
        Ok(url)
    }
}
