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
use std::sync::Arc;

use annulet_namenode::{Config, ConfigError, NameNode, StartError};
use annulet_net::tcp::{self, ReservedPort};
use annulet_net::{http, task};

use crate::access::{AccessPolicy, DashboardCredentials};
use crate::collector::Collector;
use crate::state::SharedState;

/// A dashboard whose port is bound, and not open yet.
pub struct Dashboard {
    address: String,
    port: ReservedPort,
    password: Option<String>,
    is_on_loopback: bool,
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
        let password = config.dashboard_password.clone();
        let is_on_loopback = tcp::is_loopback(&address)?;
        if password.is_none() && !is_on_loopback && !config.has_client_password {
            return Err(ConfigError::NoDashboardPassword(address).into());
        }
        Ok(Some(Self { port: tcp::reserve(&address)?, address, password, is_on_loopback }))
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
            let credentials = match self.password {
                Some(password) => DashboardCredentials::Password(password),
                None => {
                    let observer = collector.observer.clone();
                    let state = collector.state.clone();
                    let access = move || observer.access().unwrap_or_else(|| state.lock().access());
                    DashboardCredentials::Cluster {
                        secret: collector.secret.clone(),
                        access: Arc::new(access),
                        is_on_loopback: self.is_on_loopback,
                    }
                }
            };
            let router = routes::router(AccessPolicy::new(credentials), collector.state.clone());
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
