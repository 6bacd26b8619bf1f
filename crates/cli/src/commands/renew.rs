//! `annulet renew`: changes the hosts in the directory of `annulet init`, and issues a new certificate for them.

use std::collections::BTreeMap;
use std::io::Write;
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;

use annulet_net::text_file::{self, TextKind};
use annulet_net::tls::{TlsContext, TlsOptions, TlsServerOptions};
use tempfile::NamedTempFile;

use super::init::{ca_key_file, copy_command, toml_list};
use crate::args::RenewArgs;
use crate::certificates::{CertificateKey, NODE_DAYS};
use crate::config::{ClusterConfig, FILE_NAME, check_hosts, check_names};
use crate::error::{CliError, CliResult, cannot_write};
use crate::output::print;

pub(crate) fn run(args: &RenewArgs) -> CliResult {
    let dir = &args.files.dir;
    let path = dir.join(FILE_NAME);
    let text = text_file::read(&path, TextKind::Settings).map_err(|error| {
        CliError::Usage(format!(
            "cannot read {}: {error}; run this command where you have run \"annulet init\", or name its directory with --dir",
            path.display()
        ))
    })?;
    let old = ClusterConfig::parse(&path, &text).map_err(CliError::Usage)?;
    let hosts = new_hosts(&old, args).map_err(CliError::Usage)?;
    let names = [&old.certificate_names[..], &args.files.name].concat();
    check_hosts(&hosts)
        .and(check_names(&[&hosts[..], &names].concat()))
        .map_err(CliError::Usage)?;
    let text = with_list(&with_list(&text, "hosts", &hosts), "certificate_names", &names);
    let new = ClusterConfig::parse(&path, &text).map_err(CliError::Usage)?;

    // The certificate comes first: it does no harm if the second file cannot be written.
    let mut report = String::new();
    if let Some(cert_file) = &new.datanode.tls_cert_file {
        renew_certificate(&new, cert_file, &ca_key_file(&args.files)?)?;
        report += &format!("The new certificate is valid for {NODE_DAYS} days.\n");
    } else if hosts == old.hosts {
        return Err(CliError::Failed(
            "this cluster has no TLS, so there is nothing to renew".into(),
        ));
    }
    persist(draft(&path, &text)?, &path)?;

    print(&(report + &next_steps(&old, &new, dir)))
}

/// Returns the steps that bring the change to the machines. The running machines get only the changed files, because their secret or
/// their password may be newer than those in the directory.
fn next_steps(old: &ClusterConfig, new: &ClusterConfig, dir: &Path) -> String {
    let (kept, added): (Vec<_>, Vec<_>) =
        new.hosts.iter().cloned().partition(|it| old.hosts.contains(it));
    let mut text = String::new();
    if !added.is_empty() && new.namenode_settings.get("replicas").is_some_and(|it| it == "0") {
        text += &format!(
            "The cluster has no replicas. To survive the loss of a machine, first set replicas = 1 in {}.\n",
            dir.join(FILE_NAME).display()
        );
    }
    if !added.is_empty() {
        text += &format!(
            "Copy the directory to each new machine, and run \"systemctl enable --now annulet\" there:\n  {}\n",
            copy_command(&[dir.join("*")], &added)
        );
    }
    let cert_file = new.datanode.tls_cert_file.as_deref().and_then(Path::file_name);
    let config_file = (old.hosts != new.hosts).then(|| dir.join(FILE_NAME));
    let files = Vec::from_iter(cert_file.map(|it| dir.join(it)).into_iter().chain(config_file));
    text += &format!(
        "Copy what has changed to the running machines:\n  {}\n",
        copy_command(&files, &kept)
    );
    text + match old.namenode_hosts() == new.namenode_hosts() {
        true => "They need no restart.",
        false => {
            "When the cluster is settled, restart them one at a time, so that they know the new NameNodes."
        }
    }
}

fn new_hosts(config: &ClusterConfig, args: &RenewArgs) -> Result<Vec<String>, String> {
    let mut hosts = config.hosts.clone();
    let position = |hosts: &[String], host: &String| {
        let unknown =
            || format!("{host} is not one of the hosts, which are {}", config.hosts.join(", "));
        hosts.iter().position(|it| it == host).ok_or_else(unknown)
    };
    for (old, new) in &args.replace {
        let index = position(&hosts, old)?;
        hosts[index].clone_from(new);
    }
    for host in &args.remove {
        match position(&hosts, host)? {
            index if index < config.namenode_hosts().len() => {
                return Err(format!(
                    "{host} runs a NameNode, so it cannot be removed; use --replace {host}=NEW"
                ));
            }
            index => drop(hosts.remove(index)),
        }
    }
    hosts.extend(args.add.iter().cloned());
    Ok(hosts)
}

/// Returns the text of a valid TOML file with another list for `key`. All comments stay.
fn with_list(text: &str, key: &str, list: &[String]) -> String {
    let values: BTreeMap<String, toml::Spanned<toml::Value>> =
        toml::from_str(text).unwrap_or_default();
    let mut text = text.to_owned();
    match values.iter().find(|(name, _)| name.replace('-', "_") == key) {
        Some((_, value)) => text.replace_range(value.span(), &toml_list(list)),
        None if list.is_empty() => {}
        None => text += &format!("\n{key} = {}\n", toml_list(list)),
    }
    text
}

/// Replaces the certificate. The nodes keep their private key, so that a machine never has a key and a certificate that do not match.
fn renew_certificate(config: &ClusterConfig, cert_file: &Path, ca_key_file: &Path) -> CliResult {
    let wrong_ca = |reason: String| {
        CliError::Usage(format!(
            "{reason}; name the CA's key from \"annulet init\" with --ca-key-file, or use your own CA to renew a certificate that it has issued"
        ))
    };
    let settings = &config.datanode;
    let key_file = settings.tls_key_file.clone().unwrap_or_default();
    let ca = CertificateKey::read(ca_key_file).map_err(wrong_ca)?;
    let node = CertificateKey::read(&key_file).map_err(CliError::Usage)?;
    let names = [&config.hosts[..], &config.certificate_names].concat();
    let certificate = draft(cert_file, &ca.issue(&node, names, NODE_DAYS)?)?;
    let options = TlsOptions {
        ca_cert_file: settings.tls_ca_cert_file.clone(),
        cert_file: Some(certificate.path().to_owned()),
        key_file: Some(key_file),
        server_name: settings.tls_server_name.clone(),
    };
    TlsContext::server(options, TlsServerOptions::default()).map_err(|error| {
        wrong_ca(format!(
            "the nodes would refuse a certificate from {}: {error}",
            ca_key_file.display()
        ))
    })?;
    persist(certificate, cert_file)
}

/// Writes the next content of a file beside that file, with the same owner and permissions.
fn draft(path: &Path, content: &str) -> CliResult<NamedTempFile> {
    let write = || {
        let mut file = NamedTempFile::new_in(path.with_file_name("."))?;
        if let Ok(old) = path.metadata() {
            file.as_file().set_permissions(old.permissions())?;
            // Only root can give a file away, and other users need not.
            let _ = fchown(file.as_file(), Some(old.uid()), Some(old.gid()));
        }
        file.write_all(content.as_bytes())?;
        file.as_file().sync_all().map(|()| file)
    };
    write().map_err(|error| cannot_write(path, &error))
}

fn persist(draft: NamedTempFile, path: &Path) -> CliResult {
    draft.persist(path).map(drop).map_err(|failure| cannot_write(path, &failure.error))
}
