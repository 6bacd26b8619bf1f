//! `annulet init HOST...`: writes the directory that all machines of a new cluster get.

use std::fs::{DirBuilder, OpenOptions};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use annulet_net::random;

use crate::args::{ClusterFilesArgs, InitArgs};
use crate::certificates::{CertificateKey, NODE_DAYS};
use crate::config::{ClusterConfig, FILE_NAME, check_hosts, check_names, with_port};
use crate::error::{CliError, CliResult, cannot_write};
use crate::output::print;

pub(crate) fn run(args: &InitArgs) -> CliResult {
    let InitArgs { hosts, files: ClusterFilesArgs { dir, name, .. }, .. } = args;
    let names = [&hosts[..], name].concat();
    check_hosts(hosts).and(check_names(&names)).map_err(CliError::Usage)?;
    let password = format!("{:032x}", random::u128());
    let mut files = vec![
        (dir.join(FILE_NAME), String::new()),
        (dir.join("secret"), format!("{:032x}{:032x}\n", random::u128(), random::u128())),
        (dir.join("password"), format!("{password}\n")),
        (dir.join("etcd.key"), CertificateKey::generate()?.to_pem()),
    ];
    let ca_key_file = ca_key_file(&args.files)?;
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    if absolute(&ca_key_file).starts_with(absolute(dir)) {
        return Err(CliError::Usage(
            "--ca-key-file lies in the directory that you copy to all machines; choose another place".to_owned(),
        ));
    }
    if !args.no_tls {
        let ca = CertificateKey::generate()?;
        let node = CertificateKey::generate()?;
        files.extend([
            (dir.join("ca.crt"), ca.ca_certificate()?),
            (dir.join("node.crt"), ca.issue(&node, names, NODE_DAYS)?),
            (dir.join("node.key"), node.to_pem()),
            (ca_key_file.clone(), ca.to_pem()),
        ]);
    }
    if let Some((path, _)) = files.iter().find(|(path, _)| path.symlink_metadata().is_ok()) {
        return Err(CliError::Failed(format!(
            "{} exists, so nothing was written; change that cluster with \"annulet renew\", or name another directory with --dir",
            path.display()
        )));
    }
    files[0].1 = config_file(args);
    write_all(dir, &files)?;
    let config = ClusterConfig::load(&files[0].0)?;
    print(&next_steps(&config, dir, (!args.no_tls).then_some(ca_key_file.as_path())))
}

/// Returns the path of the CA's key, which by default lies beside the directory.
pub(super) fn ca_key_file(args: &ClusterFilesArgs) -> CliResult<PathBuf> {
    match (&args.ca_key_file, args.dir.file_name()) {
        (Some(path), _) => Ok(path.clone()),
        (None, Some(name)) => Ok(args.dir.with_file_name(format!("{}-ca.key", name.display()))),
        (None, None) => Err(CliError::Usage(format!(
            "--dir {} does not end with a name; give its full path",
            args.dir.display()
        ))),
    }
}

/// Returns a list of hosts in TOML.
pub(super) fn toml_list(hosts: &[String]) -> String {
    toml::Value::from(hosts.to_vec()).to_string()
}

fn config_file(args: &InitArgs) -> String {
    // The default is not written, because a setting in the file would undo a CONFIG SET at the next start.
    let sharded = args.sharded_databases.unwrap_or_default();
    let comment = if args.pure_cache { "" } else { "# " };
    let hosts = toml_list(&args.hosts);
    let data_dir = toml::Value::from(&*args.data_dir);
    let replicas = usize::from(args.hosts.len() > 1);
    let mut text = format!(
        r#"# The settings of "annulet server". All machines have the same file. Relative paths start at this file.
# You can add the settings of DataNodes and NameNodes, such as maxmemory = "8gb". See docs/reference/settings.md.

# The machines. The first three also decide failovers, so keep their order. Change the list with "annulet renew".
hosts = {hosts}

# Where each machine keeps its data.
data_dir = {data_dir}

# The number of further machines that have a copy of each key.
replicas = {replicas}

# The databases that a new cluster spreads over all machines. Later, use "annulet shard" and "annulet unshard".
sharded_databases = "{sharded}"

# Lets a full machine evict any key of those databases. Without this setting, it evicts only keys with an expiry time.
{comment}maxmemory_policy = "allkeys-lru"

# Keeps job queues in the other databases from being evicted, even if you set maxmemory_policy for the cache.
unsharded_maxmemory_policy = "noeviction"

# The port for clients, from which annulet derives its internal ports. Set any of the next three ports to 0 to close it.
port = 7001
sentinel_port = 26379
dashboard_port = 7100
metrics_port = 0

# Makes one machine write a backup this often, to the folder "backups" in its data_dir. It keeps the last three.
# backup_interval = "6h"

# The password of clients. The dashboard asks for it too, unless you set dashboard_password.
password_file = "password"
"#
    );
    if !args.no_tls {
        text += &format!(
            r#"
# TLS. The certificate is valid for the hosts, and for the names in certificate_names.
tls_ca_cert_file = "ca.crt"
tls_cert_file = "node.crt"
tls_key_file = "node.key"
certificate_names = {}
"#,
            toml_list(&args.files.name)
        );
    }
    text
}

/// Creates the files, which only their owner can read. After an error it removes those that it has created.
fn write_all(dir: &Path, files: &[(PathBuf, String)]) -> CliResult {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(|it| cannot_write(dir, &it))?;
    let mut created = Vec::new();
    for (path, content) in files {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        let written = file.and_then(|mut file| {
            created.push(path);
            file.write_all(content.as_bytes())?;
            file.sync_all()
        });
        if let Err(error) = written {
            created.iter().for_each(|path| drop(std::fs::remove_file(path)));
            return Err(cannot_write(path, &error));
        }
    }
    Ok(())
}

/// Returns the shell command that copies files to these hosts.
pub(super) fn copy_command(files: &[PathBuf], hosts: &[String]) -> String {
    // scp needs brackets around an IPv6 address.
    let bracket = |it: &String| if it.contains(':') { format!("'[{it}]'") } else { it.clone() };
    format!(
        "for host in {}; do scp {} root@$host:/etc/annulet/; done",
        Vec::from_iter(hosts.iter().map(bracket)).join(" "),
        Vec::from_iter(files.iter().map(|it| it.display().to_string())).join(" ")
    )
}

fn next_steps(config: &ClusterConfig, dir: &Path, ca_key_file: Option<&Path>) -> String {
    let list = |scheme: &str, port: Option<u16>, hosts: &[String]| {
        let addresses =
            hosts.iter().filter_map(|it| Some(format!("{scheme}{}", with_port(it, port?))));
        Vec::from_iter(addresses).join("  ")
    };
    let ClusterConfig { hosts, ports, .. } = config;
    let secure = if ca_key_file.is_some() { "s" } else { "" };
    let mut text = format!("Wrote the directory {}.\n", dir.display());
    if let Some(path) = ca_key_file {
        text += &format!(
            "Keep {} in a safe place, and do not copy it. \"annulet renew\" needs it.\n",
            path.display()
        );
    }
    if !config.uses_etcd() {
        text += "With fewer than three machines, the cluster does not survive the loss of the first one.\n";
    }
    text += &format!(
        "
1. Install annulet on each machine, and copy the directory there:
     {}
2. On each machine, start annulet. Without the Debian package, run \"annulet server\" instead.
     systemctl enable --now annulet
3. On any machine, wait until the cluster is ready:
     annulet status --wait --members {}

Clients    {}
Sentinel   {}  (master name: {})
Dashboard  {}
The PASSWORD is in {}.",
        copy_command(&[dir.join("*")], hosts),
        hosts.len(),
        list(&format!("redis{secure}://default:PASSWORD@"), Some(ports.client), hosts),
        list("", ports.sentinel, hosts),
        config.datanode.sentinel_master_name,
        list(&format!("http{secure}://"), ports.dashboard, config.namenode_hosts()),
        dir.join("password").display(),
    );
    if ca_key_file.is_some() {
        text += &format!(" Clients must trust the CA in {}.", dir.join("ca.crt").display());
    }
    text
}
