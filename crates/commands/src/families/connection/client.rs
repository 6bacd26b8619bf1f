//! CLIENT subcommand [argument ...]
//!
//! Commands on connections. Each subcommand has a file of its own.
//!
//! > CLIENT nosuch
//! (error) ERR unknown subcommand 'nosuch'. Try CLIENT HELP.

pub(crate) mod caching;
pub(crate) mod getname;
pub(crate) mod getredir;
pub(crate) mod help;
pub(crate) mod id;
pub(crate) mod info;
pub(crate) mod kill;
pub(crate) mod list;
pub(crate) mod no_evict;
pub(crate) mod no_touch;
pub(crate) mod pause;
pub(crate) mod reply;
pub(crate) mod setinfo;
pub(crate) mod setname;
pub(crate) mod tracking;
pub(crate) mod trackinginfo;
pub(crate) mod unblock;
pub(crate) mod unpause;

use crate::api::container;
use crate::api::prelude::*;
use crate::api::server::ClientSnapshot;
use crate::util::c_string::up_to_nul;

pub(crate) const SPEC: Spec = Spec {
    name: "client",
    summary: "Has subcommands that manage client connections.",
    since: "2.4.0",
    group: Group::Connection,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: Flags::CONTAINER,
    run: Run::Session(container::run),
    extras: &Extras::NONE,
};

/// The flags of subcommands on the own connection.
const OWN_FLAGS: Flags = Flags::NO_SCRIPT
    .and(Flags::LOADING)
    .and(Flags::STALE)
    .and(Flags::CONNECTION)
    .and(Flags::KEEPS_CACHING);

/// Returns the connection on which the command runs.
fn own_connection(cx: &SessionContext<'_>) -> ClientSnapshot {
    let is_redirect_broken = cx.server.is_redirect_broken(cx.session.id);
    ClientSnapshot { is_redirect_broken, ..cx.session.snapshot(cx.now_micros) }
}

/// Returns every connection of this node, oldest first.
fn connections(cx: &SessionContext<'_>) -> Vec<ClientSnapshot> {
    let mut clients = cx.server.clients();
    // The server's list may show the own connection as it was before this batch of requests.
    let own = own_connection(cx);
    match clients.iter_mut().find(|client| client.id == own.id) {
        Some(client) => *client = own,
        None => clients.push(own),
    }
    clients.sort_unstable_by_key(|client| client.id);
    clients
}

/// The type of a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClientType {
    /// A client without subscriptions.
    Normal,
    /// A client with subscriptions.
    PubSub,
    /// Another server, of which there are no such connections.
    Replication,
}

impl ClientType {
    fn parse(name: &[u8]) -> Result<Self, Error> {
        match name.to_ascii_lowercase().as_slice() {
            b"normal" => Ok(Self::Normal),
            b"pubsub" => Ok(Self::PubSub),
            b"master" | b"slave" | b"replica" => Ok(Self::Replication),
            _ => Err(Error::UnknownClientType { name: typed(name) }),
        }
    }

    fn of(client: &ClientSnapshot) -> Self {
        if client.subscriptions == [0; 3] { Self::Normal } else { Self::PubSub }
    }
}

/// Reads ON or OFF.
fn on_or_off(word: &[u8]) -> Result<bool, Error> {
    match word.to_ascii_lowercase().as_slice() {
        b"on" => Ok(true),
        b"off" => Ok(false),
        _ => Err(Error::Syntax),
    }
}

/// Returns whether `bytes` may be in a line of `CLIENT LIST`: visible ASCII without spaces. Empty is allowed and removes a
/// name.
pub(super) fn is_attribute(bytes: &[u8]) -> bool {
    up_to_nul(bytes).iter().all(u8::is_ascii_graphic)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attribute_is_visible_ascii_up_to_where_c_sees_its_end() {
        for good in [&b""[..], b"lib(1.2;x)", b"{t}\0\xfe", b"\0 "] {
            assert!(is_attribute(good), "{}", good.escape_ascii());
        }
        for bad in [&b" "[..], b"a b", b"a\n", b"\xfe", b"\x7f\0"] {
            assert!(!is_attribute(bad), "{}", bad.escape_ascii());
        }
        assert_eq!(up_to_nul(b"{t}\0\xfe"), b"{t}");
    }
}
