//! CLIENT LIST [TYPE normal | master | replica | pubsub] [ID id [id ...]]
//!
//! The connections of this node, one line each.
//!
//! > CLIENT LIST TYPE strange
//! (error) ERR Unknown client type 'strange'
//! > CLIENT LIST ID one
//! (error) ERR Invalid client ID

use std::fmt::Write;

use super::{ClientType, OWN_FLAGS, connections};
use crate::api::prelude::*;
use crate::api::server::ClientSnapshot;
use crate::api::tracking::{TrackingMode, shown_redirect};
use crate::util::c_string::up_to_nul;

pub(crate) const SPEC: Spec = Spec {
    name: "client|list",
    summary: "Lists the connections.",
    since: "2.4.0",
    group: Group::Connection,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: OWN_FLAGS.and(Flags::ADMIN),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let mut text = String::new();
    match args.get(2) {
        None => connections(cx).iter().for_each(|client| write_line(&mut text, client)),
        Some(option) if option.eq_ignore_ascii_case(b"type") && args.len() == 4 => {
            let wanted = ClientType::parse(args.at(3))?;
            for client in connections(cx).iter().filter(|client| ClientType::of(client) == wanted) {
                write_line(&mut text, client);
            }
        }
        Some(option) if option.eq_ignore_ascii_case(b"id") && args.len() > 3 => {
            let clients = connections(cx);
            for id in args.iter().skip(3) {
                let id = parse_integer(id).ok_or(Error::InvalidClientId)?;
                if let Ok(found) = clients.binary_search_by_key(&id, |client| client.id as i64) {
                    write_line(&mut text, &clients[found]);
                }
            }
        }
        Some(_) => return Err(Error::Syntax),
    }
    reply.verbatim("txt", &text);
    Ok(())
}

/// Writes the line of one connection. Fields of features that annulet lacks are zero, since tools read fields by name.
pub(crate) fn write_line(text: &mut String, client: &ClientSnapshot) {
    let ascii = |bytes| String::from_utf8_lossy(up_to_nul(bytes));
    let [channels, patterns, sharded] = client.subscriptions;
    // Writing to memory does not fail.
    let _ = writeln!(
        text,
        "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={channels} psub={patterns} ssub={sharded} multi=-1 \
         qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r \
         cmd={} user={} redir={} resp={} lib-name={} lib-ver={}",
        client.id,
        client.remote,
        client.local,
        client.fd,
        ascii(&client.name),
        client.age_seconds,
        client.idle_seconds,
        flags(client),
        client.db.number(),
        client.command,
        client.user.name(),
        shown_redirect(client.tracking.as_deref()),
        client.version.number(),
        ascii(&client.lib_name),
        ascii(&client.lib_version),
    );
}

/// Returns the flags of a connection, one letter each.
fn flags(client: &ClientSnapshot) -> String {
    let letters = [
        ('O', client.is_monitor),
        ('P', ClientType::of(client) == ClientType::PubSub),
        ('b', client.is_blocked),
        ('t', client.tracking.is_some()),
        ('R', client.is_redirect_broken),
        ('B', client.tracking.as_ref().is_some_and(|it| it.mode == TrackingMode::Broadcast)),
        ('e', client.no_evict),
        ('T', client.no_touch),
    ];
    let flags: String = letters.iter().filter(|(_, is_set)| *is_set).map(|(it, _)| it).collect();
    if flags.is_empty() { "N".to_owned() } else { flags }
}
