//! `annulet watch`: prints every change of the topology.

mod diff;
mod json;

use annulet_client::{Change, Client, Error, Options};
use annulet_net::clock;

use crate::admin_client::{AdminClient, DepartureReason, namenode_advice};
use crate::args::{AdminArgs, WatchArgs};
use crate::error::{CliError, CliResult};
use crate::output::{Colour, Style, print, time_of_day};
use crate::secret;

use diff::EventLine;

/// Prints changes until the program is interrupted. Only the first connection must succeed; lost ones are replaced.
pub(crate) async fn run(args: &WatchArgs) -> CliResult {
    if args.admin.json {
        return json::run(args).await;
    }
    let client = connect(args).await?;
    let mut watch = client.watch();
    let style = Style::of_stdout();
    print_lines(&diff::describe_topology(watch.topology()), style)?;
    loop {
        let before = watch.topology().clone();
        let Some(change) = watch.recv().await else { return Ok(()) };
        let departures = departures(args, &change).await;
        print_lines(&diff::describe_change(&before, &change, &departures), style)?;
    }
}

/// Returns how each former member has left, from the NameNode: the topology does not contain that.
async fn departures(args: &WatchArgs, change: &Change) -> Vec<DepartureReason> {
    let mut namenode = match change.left.is_empty() {
        true => None,
        false => AdminClient::connect_watcher(args).await.ok(),
    };
    let mut departures = Vec::with_capacity(change.left.len());
    for member in &change.left {
        let known = match &mut namenode {
            Some(namenode) => namenode.departure(&member.incarnation).await.ok(),
            None => None,
        };
        departures.push(known.unwrap_or(DepartureReason::Unknown));
    }
    departures
}

async fn connect(args: &WatchArgs) -> CliResult<Client> {
    let mut options = Options::new().connect_on_demand().tls(args.admin.tls.client_context()?);
    if let Some((user, password)) = args.credentials() {
        options = options.credentials(user, password);
    } else if let Some(secret) = secret::for_admin_command(args.admin.secret_file.as_deref())? {
        options = options.cluster_secret(secret);
    }
    // The library would give up before an election has ended.
    AdminClient::connect_watcher(args).await?;
    options
        .connect([args.admin.namenode()])
        .await
        .map_err(|error| connect_error(&args.admin, &error))
}

/// Returns the error for a topology that cannot be watched, with what to do.
fn connect_error(args: &AdminArgs, error: &Error) -> CliError {
    let address = args.namenode();
    let reason = match error {
        Error::NoCluster { tried } => tried.iter().map(|(_, reason)| reason.clone()).collect(),
        other => other.to_string(),
    };
    let advice = match reason.starts_with("NOAUTH") {
        true => secret::ADVICE,
        false if args.cluster.is_some() => "\"annulet status\" shows why",
        false => &namenode_advice(),
    };
    CliError::Failed(format!("cannot watch the topology at {address}: {reason}; {advice}"))
}

/// Prints lines with the present time of day.
fn print_lines(lines: &[EventLine], style: Style) -> CliResult {
    let time = style.paint(&time_of_day(clock::unix_millis()), Colour::Dim);
    lines.iter().try_for_each(|line| print(&format!("{time}  {}", line.render(style))))
}
