//! CLIENT KILL host:port | option value [option value ...]
//!
//! Closes connections of this node.
//!
//! The short form closes the connection from this address, even the client's own. The long form closes every connection that
//! meets all conditions, and returns their number:
//!
//! - `ID`, `ADDR`, `LADDR`: its number, its client's address, the address it was made to; `TYPE`, `USER`.
//! - `MAXAGE`: its minimum age in seconds.
//! - `SKIPME yes | no`: whether the client's own connection is kept; `yes` by default.
//!
//! > CLIENT KILL 10.0.0.1:9
//! (error) ERR No such client
//! > CLIENT KILL ADDR 10.0.0.1:9
//! (integer) 0
//! > CLIENT KILL ID none
//! (error) ERR client-id should be greater than 0
//! > CLIENT KILL ID 9 SKIPME maybe
//! (error) ERR syntax error

use super::{ClientType, OWN_FLAGS, connections};
use crate::api::acl::Users;
use crate::api::prelude::*;
use crate::api::server::ClientSnapshot;

pub(crate) const SPEC: Spec = Spec {
    name: "client|kill",
    summary: "Closes connections.",
    since: "2.4.0",
    group: Group::Connection,
    arity: Arity::AtLeast(3),
    keys: Keys::None,
    flags: OWN_FLAGS.and(Flags::ADMIN),
    run: Run::Node(NodeCommand::Kill, run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    if args.len() == 3 {
        let filter = ClientFilter { address: Some(args.at(2)), ..ClientFilter::default() };
        return match kill(cx, &filter) {
            0 => Err(Error::NoSuchClient),
            _ => {
                reply.ok();
                Ok(())
            }
        };
    }
    let filter = ClientFilter::parse(args, &cx.server.users())?;
    reply.integer(kill(cx, &filter) as i64);
    Ok(())
}

/// Closes every connection that matches; returns their number. The client's own one still gets its reply.
fn kill(cx: &mut SessionContext<'_>, filter: &ClientFilter<'_>) -> usize {
    let own = cx.session.id;
    let meant =
        |client: &ClientSnapshot| (!filter.spare_own || client.id != own) && filter.accepts(client);
    let ids: Vec<u64> = connections(cx).iter().filter(|c| meant(c)).map(|c| c.id).collect();
    cx.session.closing |= ids.contains(&own);
    let others: Vec<u64> = ids.iter().copied().filter(|id| *id != own).collect();
    if !others.is_empty() {
        cx.server.kill(&others);
    }
    ids.len()
}

/// The conditions that a connection must meet.
#[derive(Default)]
struct ClientFilter<'a> {
    id: Option<u64>,
    address: Option<&'a [u8]>,
    local_address: Option<&'a [u8]>,
    age_seconds_min: Option<u64>,
    client_type: Option<ClientType>,
    user: Option<&'a [u8]>,
    spare_own: bool,
}

impl<'a> ClientFilter<'a> {
    fn parse(args: Args<'a>, users: &Users) -> Result<Self, Error> {
        let mut filter = Self { spare_own: true, ..Self::default() };
        let mut words = args.iter().skip(2);
        while let Some(option) = words.next() {
            let value = words.next().ok_or(Error::Syntax)?;
            match option.to_ascii_lowercase().as_slice() {
                b"id" => filter.id = Some(positive(value).ok_or(Error::ClientIdNotPositive)?),
                b"addr" => filter.address = Some(value),
                b"laddr" => filter.local_address = Some(value),
                b"maxage" => filter.age_seconds_min = Some(age(value)?),
                b"type" => filter.client_type = Some(ClientType::parse(value)?),
                b"user" if users.get(value).is_some() => filter.user = Some(value),
                b"user" => return Err(Error::NoSuchUser { name: typed(value) }),
                b"skipme" => filter.spare_own = yes_or_no(value)?,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(filter)
    }

    fn accepts(&self, client: &ClientSnapshot) -> bool {
        self.client_type.is_none_or(|wanted| wanted == ClientType::of(client))
            && self.user.is_none_or(|name| name == client.user.name().as_bytes())
            && self.id.is_none_or(|id| id == client.id)
            && self.address.is_none_or(|address| address == client.remote.as_bytes())
            && self.local_address.is_none_or(|address| address == client.local.as_bytes())
            && self.age_seconds_min.is_none_or(|seconds| seconds <= client.age_seconds)
    }
}

fn positive(number: &[u8]) -> Option<u64> {
    parse_integer(number).and_then(|number| u64::try_from(number).ok()).filter(|id| *id > 0)
}

fn age(number: &[u8]) -> Result<u64, Error> {
    parse_integer(number).ok_or(Error::MaxAgeNotAnInteger)?;
    positive(number).ok_or(Error::MaxAgeNotPositive)
}

fn yes_or_no(word: &[u8]) -> Result<bool, Error> {
    match word.to_ascii_lowercase().as_slice() {
        b"yes" => Ok(true),
        b"no" => Ok(false),
        _ => Err(Error::Syntax),
    }
}
