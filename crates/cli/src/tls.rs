//! The TLS options that all commands share.

use std::path::PathBuf;
use std::sync::OnceLock;

use annulet_net::tls::{TlsContext, TlsOptions};
use clap::Args;

use crate::error::{CliError, CliResult};

/// The certificates of a server, or of a command that connects to the cluster.
#[derive(Debug, Default, Args)]
pub(crate) struct TlsArgs {
    /// Use TLS, and trust the CAs in this PEM file
    #[arg(long, value_name = "FILE", env = "ANNULET_TLS_CA_CERT_FILE", help_heading = "TLS")]
    tls_ca_cert_file: Option<String>,
    /// PEM file with the certificate of this process
    #[arg(long, value_name = "FILE", env = "ANNULET_TLS_CERT_FILE", help_heading = "TLS")]
    tls_cert_file: Option<String>,
    /// PEM file with the key of that certificate
    #[arg(long, value_name = "FILE", env = "ANNULET_TLS_KEY_FILE", help_heading = "TLS")]
    tls_key_file: Option<String>,
    /// Name for which the certificates of all nodes must be valid [default: the host of each]
    #[arg(long, value_name = "NAME", env = "ANNULET_TLS_SERVER_NAME", help_heading = "TLS")]
    tls_server_name: Option<String>,
    #[arg(skip)]
    client_context: OnceLock<CliResult<TlsContext>>,
}

impl TlsArgs {
    /// Returns the flags by the names of a server's settings.
    pub(crate) fn settings(&self) -> [(&'static str, Option<String>); 4] {
        [
            ("tls-ca-cert-file", self.tls_ca_cert_file.clone()),
            ("tls-cert-file", self.tls_cert_file.clone()),
            ("tls-key-file", self.tls_key_file.clone()),
            ("tls-server-name", self.tls_server_name.clone()),
        ]
    }

    /// Takes each option that is not given from the settings of a DataNode.
    pub(crate) fn fill_from(&mut self, config: &annulet_datanode::Config) {
        let fill = |flag: &mut Option<String>, path: &Option<PathBuf>| {
            *flag = flag.take().or_else(|| Some(path.as_ref()?.display().to_string()));
        };
        fill(&mut self.tls_ca_cert_file, &config.tls_ca_cert_file);
        fill(&mut self.tls_cert_file, &config.tls_cert_file);
        fill(&mut self.tls_key_file, &config.tls_key_file);
        self.tls_server_name = self.tls_server_name.take().or(config.tls_server_name.clone());
    }

    /// Returns the context for connections to the cluster, which is loaded once. It has no TLS if no flag is given.
    ///
    /// # Errors
    /// When a file cannot be used.
    pub(crate) fn client_context(&self) -> CliResult<TlsContext> {
        let options = TlsOptions {
            ca_cert_file: self.tls_ca_cert_file.as_ref().map(PathBuf::from),
            cert_file: self.tls_cert_file.as_ref().map(PathBuf::from),
            key_file: self.tls_key_file.as_ref().map(PathBuf::from),
            server_name: self.tls_server_name.clone(),
        };
        if options == TlsOptions::default() {
            return Ok(TlsContext::default());
        }
        let load =
            || TlsContext::client(options).map_err(|error| CliError::Usage(error.to_string()));
        self.client_context.get_or_init(load).clone()
    }
}
