//! Parses the commands of the NameNode's port.

use std::collections::{BTreeMap, BTreeSet};

use annulet_cluster::coordinator::NameNodeLocation;
use annulet_cluster::key_groups::GroupChange;
use annulet_cluster::message::{IncompatibleRelease, Registration, ToNameNode, check_protocol};
use annulet_cluster::sharding::{ModeSwitch, SwitchKind};
use annulet_resp::{Args, Error, Version, parse_integer};
use annulet_ring::{KeyPattern, NodeId};

/// The only channel to subscribe to.
pub(crate) const CHANNEL: &str = "topology";

/// A parsed command.
#[derive(Debug)]
pub(crate) enum Command {
    /// `PING [message]`.
    Ping(Option<Vec<u8>>),
    /// `HELLO [version [AUTH user password] ...]`.
    Hello { version: Option<Version>, credentials: Option<Credentials> },
    /// `AUTH [user] password`.
    Auth(Credentials),
    /// `INFO [section ...]`, sections in lower case.
    Info(Vec<String>),
    /// `TOPOLOGY`.
    Topology,
    /// `SUBSCRIBE topology`.
    Subscribe,
    /// `UNSUBSCRIBE [topology]`.
    Unsubscribe,
    /// `NODES`.
    Nodes,
    /// `DEPARTED`.
    Departed,
    /// `OVERVIEW`.
    Overview,
    /// `ACCESS`: the dashboard of a stand-by asks which passwords it has to accept.
    Access,
    /// `RING`.
    Ring,
    /// `STATUS`.
    Status,
    /// `DRAIN id [STAY]`.
    Drain { id: NodeId, stay: bool },
    /// `FORGET id`.
    Forget { id: NodeId },
    /// `RESETUSERS`.
    ResetUsers,
    /// `SHARD db [FLUSH | DRYRUN]` or `UNSHARD db [FLUSH | DRYRUN]`.
    SwitchMode(ModeSwitch),
    /// `GROUP ADD db pattern...` or `GROUP REMOVE db pattern...`.
    ChangeGroup(GroupChange),
    /// `SWITCH`.
    SwitchProgress,
    /// `CANCELSWITCH db`.
    CancelSwitch(u8),
    /// `REBALANCE [DRYRUN] [WEIGHT id weight ...]`.
    Rebalance { weights: BTreeMap<NodeId, u32>, dry_run: bool },
    /// `STANDBY json`: a stand-by says where it runs.
    Standby(Box<NameNodeLocation>),
    /// `CLIENT ID`.
    ClientId,
    /// `CLIENT GETNAME`; names are accepted but not stored.
    ClientName,
    /// `CLIENT SETNAME` and `SETINFO`.
    Accepted,
    /// `COMMAND ...`: clients send it when they connect, and accept an empty reply.
    Commands,
    /// `QUIT`.
    Quit,
    /// `REGISTER json`: the connection becomes a control link, unless the node's release is incompatible.
    Register(Result<Box<Registration>, IncompatibleRelease>),
}

/// The user `default` with the cluster secret, or a user of the DataNodes who may watch the topology.
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) user: Vec<u8>,
    pub(crate) password: Vec<u8>,
}

/// The reply to an unknown command, which most likely was meant for a DataNode.
const NO_SUCH_COMMAND: &str = "ERR this is the NameNode, which has no such command and no keys; \
    connect to a DataNode (port 7001 by default; NODES lists them)";

impl Command {
    /// Parses a request that is not empty.
    ///
    /// # Errors
    /// Unknown command, wrong number of arguments, or an invalid argument.
    pub(crate) fn parse(args: Args<'_>) -> Result<Self, Error> {
        let name = args.name().to_ascii_lowercase();
        let exactly = |count: usize, command| {
            if args.len() == count { Ok(()) } else { Err(Error::WrongArity { command }) }
        };
        Ok(match name.as_slice() {
            b"ping" if args.len() > 2 => return Err(Error::WrongArity { command: "ping" }),
            b"ping" => Self::Ping(args.get(1).map(<[u8]>::to_vec)),
            b"hello" => parse_hello(args)?,
            b"auth" => parse_auth(args)?,
            b"info" => Self::Info(args.iter().skip(1).map(lower_case).collect()),
            b"topology" => exactly(1, "topology").map(|()| Self::Topology)?,
            b"subscribe" if args.len() < 2 => {
                return Err(Error::WrongArity { command: "subscribe" });
            }
            b"subscribe" => check_channels(args).map(|()| Self::Subscribe)?,
            b"unsubscribe" => check_channels(args).map(|()| Self::Unsubscribe)?,
            b"nodes" => exactly(1, "nodes").map(|()| Self::Nodes)?,
            b"departed" => exactly(1, "departed").map(|()| Self::Departed)?,
            b"overview" => exactly(1, "overview").map(|()| Self::Overview)?,
            b"access" => exactly(1, "access").map(|()| Self::Access)?,
            b"ring" => exactly(1, "ring").map(|()| Self::Ring)?,
            b"status" => exactly(1, "status").map(|()| Self::Status)?,
            b"drain" => parse_drain(args)?,
            b"forget" => exactly(2, "forget")
                .and_then(|()| Ok(Self::Forget { id: parse_id(args.at(1))? }))?,
            b"resetusers" => exactly(1, "resetusers").map(|()| Self::ResetUsers)?,
            b"shard" => parse_switch(args, true)?,
            b"unshard" => parse_switch(args, false)?,
            b"group" => parse_group(args)?,
            b"switch" => exactly(1, "switch").map(|()| Self::SwitchProgress)?,
            b"cancelswitch" => exactly(2, "cancelswitch")
                .and_then(|()| parse_database(args.at(1)).map(Self::CancelSwitch))?,
            b"rebalance" => parse_rebalance(args)?,
            b"standby" => exactly(2, "standby").and_then(|()| parse_standby(args.at(1)))?,
            b"client" => parse_client(args)?,
            b"command" => Self::Commands,
            b"quit" => Self::Quit,
            b"register" => parse_register(args)?,
            _ => return Err(Error::Other(NO_SUCH_COMMAND.to_owned())),
        })
    }

    /// Returns whether a RESP2 connection may send the command while it is subscribed, when it could not distinguish
    /// replies from messages.
    pub(crate) fn is_allowed_while_subscribed(&self) -> bool {
        matches!(self, Self::Subscribe | Self::Unsubscribe | Self::Ping(_) | Self::Quit)
    }

    /// Returns whether a client may send the command before authentication. REGISTER has an error message of its own.
    pub(crate) fn is_allowed_before_auth(&self) -> bool {
        matches!(self, Self::Hello { .. } | Self::Auth(_) | Self::Quit | Self::Register(_))
    }

    /// Returns whether a user who may only watch the topology may send the command.
    pub(crate) fn is_allowed_for_watchers(&self) -> bool {
        self.is_allowed_while_subscribed()
            || matches!(
                self,
                Self::Hello { .. }
                    | Self::Auth(_)
                    | Self::Topology
                    | Self::Departed
                    | Self::ClientId
                    | Self::ClientName
                    | Self::Accepted
                    | Self::Commands
            )
    }

    /// Returns whether the command changes nothing and shows no credential, so that a cluster without a password answers any client.
    pub(crate) fn is_read_only(&self) -> bool {
        self.is_allowed_for_watchers()
            || matches!(
                self,
                Self::Info(_)
                    | Self::Nodes
                    | Self::Overview
                    | Self::Ring
                    | Self::Status
                    | Self::SwitchProgress
            )
    }

    /// Returns whether a stand-by refuses the command. It refuses PING, by which callers find the leader.
    pub(crate) fn needs_leader(&self) -> bool {
        !matches!(
            self,
            Self::Hello { .. }
                | Self::Auth(_)
                | Self::Info(_)
                | Self::ClientId
                | Self::ClientName
                | Self::Accepted
                | Self::Commands
                | Self::Quit
        )
    }

    /// Returns the command's name in lower case, for errors.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Ping(_) => "ping",
            Self::Hello { .. } => "hello",
            Self::Auth(_) => "auth",
            Self::Info(_) => "info",
            Self::Topology => "topology",
            Self::Subscribe => "subscribe",
            Self::Unsubscribe => "unsubscribe",
            Self::Nodes => "nodes",
            Self::Departed => "departed",
            Self::Overview => "overview",
            Self::Access => "access",
            Self::Ring => "ring",
            Self::Status => "status",
            Self::Drain { .. } => "drain",
            Self::Forget { .. } => "forget",
            Self::ResetUsers => "resetusers",
            Self::SwitchMode(ModeSwitch { is_sharded: true, .. }) => "shard",
            Self::SwitchMode(_) => "unshard",
            Self::ChangeGroup(_) => "group",
            Self::SwitchProgress => "switch",
            Self::CancelSwitch(_) => "cancelswitch",
            Self::Rebalance { .. } => "rebalance",
            Self::Standby(_) => "standby",
            Self::ClientId | Self::ClientName | Self::Accepted => "client",
            Self::Commands => "command",
            Self::Quit => "quit",
            Self::Register(_) => "register",
        }
    }
}

fn lower_case(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).to_ascii_lowercase()
}

/// `AUTH [user] password`.
fn parse_auth(args: Args<'_>) -> Result<Command, Error> {
    let user = match args.len() {
        1 => return Err(Error::WrongArity { command: "auth" }),
        2 => b"default",
        3 => args.at(1),
        _ => return Err(Error::Syntax),
    };
    Ok(Command::Auth(Credentials {
        user: user.to_vec(),
        password: args.at(args.len() - 1).to_vec(),
    }))
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`. Names are not stored.
fn parse_hello(args: Args<'_>) -> Result<Command, Error> {
    let Some(number) = args.get(1) else {
        return Ok(Command::Hello { version: None, credentials: None });
    };
    let number = parse_integer(number).ok_or(Error::ProtocolVersionNotAnInteger)?;
    let version = Version::from_number(number).ok_or(Error::UnsupportedProtocol)?;
    let mut credentials = None;
    let mut at = 2;
    while let Some(option) = args.get(at) {
        let values = match option.to_ascii_lowercase().as_slice() {
            b"auth" => 2,
            b"setname" => 1,
            _ => usize::MAX,
        };
        if args.len() - at <= values {
            return Err(Error::HelloOption {
                option: String::from_utf8_lossy(option).into_owned(),
            });
        }
        if values == 2 {
            credentials = Some(Credentials {
                user: args.at(at + 1).to_vec(),
                password: args.at(at + 2).to_vec(),
            });
        }
        at += 1 + values;
    }
    Ok(Command::Hello { version: Some(version), credentials })
}

fn check_channels(args: Args<'_>) -> Result<(), Error> {
    match args.iter().skip(1).find(|channel| *channel != CHANNEL.as_bytes()) {
        Some(channel) => {
            let channel = channel.escape_ascii();
            Err(Error::Other(format!(
                "ERR there is no channel '{channel}' here; the only one is '{CHANNEL}'"
            )))
        }
        None => Ok(()),
    }
}

fn parse_drain(args: Args<'_>) -> Result<Command, Error> {
    let stay = match args.get(2) {
        None => false,
        Some(option) if option.eq_ignore_ascii_case(b"stay") => true,
        Some(_) => return Err(Error::Syntax),
    };
    if !(2..=3).contains(&args.len()) {
        return Err(Error::WrongArity { command: "drain" });
    }
    Ok(Command::Drain { id: parse_id(args.at(1))?, stay })
}

fn parse_switch(args: Args<'_>, is_sharded: bool) -> Result<Command, Error> {
    let kind = match args.len() {
        2 => SwitchKind::Copy,
        3 if args.at(2).eq_ignore_ascii_case(b"flush") => SwitchKind::Flush,
        3 if args.at(2).eq_ignore_ascii_case(b"dryrun") => SwitchKind::DryRun,
        _ => return Err(Error::Syntax),
    };
    Ok(Command::SwitchMode(ModeSwitch { db: parse_database(args.at(1))?, is_sharded, kind }))
}

fn parse_group(args: Args<'_>) -> Result<Command, Error> {
    if args.len() < 4 {
        return Err(Error::WrongArity { command: "group" });
    }
    let parse = |word| {
        let text = str::from_utf8(word).map_err(|_| Error::other("ERR a pattern must be UTF-8"))?;
        text.parse::<KeyPattern>().map_err(|error| Error::Other(format!("ERR {error}")))
    };
    let patterns = args.iter().skip(3).map(parse).collect::<Result<BTreeSet<_>, _>>()?.into_iter();
    let change = GroupChange { db: parse_database(args.at(2))?, ..GroupChange::default() };
    Ok(Command::ChangeGroup(match args.at(1).to_ascii_lowercase().as_slice() {
        b"add" => GroupChange { added: patterns.map(|it| (it, None)).collect(), ..change },
        b"remove" => GroupChange { removed: patterns.collect(), ..change },
        _ => return Err(Error::Syntax),
    }))
}

fn parse_database(text: &[u8]) -> Result<u8, Error> {
    let db = String::from_utf8_lossy(text).parse().ok();
    db.filter(|db| *db < annulet_ring::DATABASES).ok_or(Error::DbIndexOutOfRange)
}

fn parse_id(text: &[u8]) -> Result<NodeId, Error> {
    NodeId::new(&String::from_utf8_lossy(text))
        .map_err(|error| Error::Other(format!("ERR {error}")))
}

fn parse_rebalance(args: Args<'_>) -> Result<Command, Error> {
    let mut weights = BTreeMap::new();
    let mut dry_run = false;
    let mut at = 1;
    while let Some(option) = args.get(at) {
        match (option.to_ascii_lowercase().as_slice(), args.get(at + 1), args.get(at + 2)) {
            (b"dryrun", ..) => {
                dry_run = true;
                at += 1;
            }
            (b"weight", Some(id), Some(weight)) => {
                let weight = parse_integer(weight).and_then(|weight| u32::try_from(weight).ok());
                weights.insert(parse_id(id)?, weight.ok_or(Error::NotAnInteger)?);
                at += 3;
            }
            _ => return Err(Error::Syntax),
        }
    }
    Ok(Command::Rebalance { weights, dry_run })
}

fn parse_standby(document: &[u8]) -> Result<Command, Error> {
    serde_json::from_slice(document)
        .map(Command::Standby)
        .map_err(|error| Error::Other(format!("ERR malformed location of a stand-by: {error}")))
}

fn parse_client(args: Args<'_>) -> Result<Command, Error> {
    let Some(subcommand) = args.get(1) else { return Err(Error::WrongArity { command: "client" }) };
    match (subcommand.to_ascii_lowercase().as_slice(), args.len()) {
        (b"id", 2) => Ok(Command::ClientId),
        (b"getname", 2) => Ok(Command::ClientName),
        (b"setname", 3) | (b"setinfo", 4) => Ok(Command::Accepted),
        (b"id", _) => Err(Error::WrongArity { command: "client|id" }),
        (b"getname", _) => Err(Error::WrongArity { command: "client|getname" }),
        (b"setname", _) => Err(Error::WrongArity { command: "client|setname" }),
        (b"setinfo", _) => Err(Error::WrongArity { command: "client|setinfo" }),
        _ => Err(Error::unknown_subcommand("client", subcommand)),
    }
}

fn parse_register(args: Args<'_>) -> Result<Command, Error> {
    if args.len() != 2 {
        return Err(Error::WrongArity { command: "register" });
    }
    if let Err(error) = check_protocol(args.at(1)) {
        return Ok(Command::Register(Err(error)));
    }
    match ToNameNode::decode(b"REGISTER", args.at(1)) {
        Ok(ToNameNode::Register(registration)) => Ok(Command::Register(Ok(Box::new(registration)))),
        Ok(_) => Err(Error::Syntax),
        Err(error) => Err(Error::Other(format!("ERR {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use annulet_resp::OwnedArgs;

    use super::*;

    fn error(words: &[&str]) -> String {
        Command::parse(OwnedArgs::from_iter(words).as_args()).map(|_| ()).unwrap_err().to_string()
    }

    #[test]
    fn what_makes_no_sense_is_answered_as_redis_does() {
        let wrong_arity =
            |name: &str| format!("ERR wrong number of arguments for '{name}' command");
        assert_eq!(error(&["GET", "k"]), NO_SUCH_COMMAND);
        for words in [
            &["topology", "x"][..],
            &["NODES", "x"],
            &["Departed", "x"],
            &["ring", "x"],
            &["STATUS", "x"],
            &["ping", "a", "b"],
        ] {
            assert_eq!(error(words), wrong_arity(&words[0].to_lowercase()));
        }
        assert_eq!(error(&["SUBSCRIBE"]), wrong_arity("subscribe"));
        assert_eq!(error(&["DRAIN"]), wrong_arity("drain"));
        assert_eq!(error(&["DRAIN", "a", "stay", "x"]), wrong_arity("drain"));
        assert_eq!(error(&["CLIENT"]), wrong_arity("client"));
        assert_eq!(error(&["CLIENT", "SETNAME"]), wrong_arity("client|setname"));
        assert_eq!(error(&["CLIENT", "nope"]), "ERR unknown subcommand 'nope'. Try CLIENT HELP.");
        assert_eq!(error(&["REGISTER"]), wrong_arity("register"));
        assert_eq!(error(&["HELLO", "4"]), "NOPROTO unsupported protocol version");
        assert_eq!(error(&["HELLO", "3", "SETNAME"]), "ERR Syntax error in HELLO option 'SETNAME'");
        assert_eq!(error(&["HELLO", "3", "x"]), "ERR Syntax error in HELLO option 'x'");
        assert_eq!(error(&["DRAIN", "a", "now"]), "ERR syntax error");
        assert_eq!(error(&["REBALANCE", "WEIGHT", "a"]), "ERR syntax error");
        assert_eq!(error(&["REBALANCE", "now"]), "ERR syntax error");
        assert_eq!(
            error(&["REBALANCE", "WEIGHT", "a", "-1"]),
            "ERR value is not an integer or out of range"
        );
        assert!(error(&["DRAIN", "a b"]).starts_with("ERR \"a b\" cannot be the id of a node"));
        assert_eq!(
            error(&["SUBSCRIBE", "news"]),
            "ERR there is no channel 'news' here; the only one is 'topology'"
        );
        assert!(
            error(&["REGISTER", "{}"]).starts_with("ERR malformed control message \"REGISTER\": ")
        );
    }

    #[test]
    fn names_are_read_in_any_case() {
        let parsed =
            |words: &[&str]| Command::parse(OwnedArgs::from_iter(words).as_args()).unwrap();
        assert!(matches!(parsed(&["Topology"]), Command::Topology));
        assert!(matches!(
            parsed(&["hello", "3", "auth", "u", "p", "SetName", "n"]),
            Command::Hello { version: Some(Version::Resp3), credentials: Some(it) } if it.password == b"p"
        ));
        assert!(matches!(
            parsed(&["drain", "127.0.0.1:7001", "STAY"]),
            Command::Drain { stay: true, .. }
        ));
        let rebalance = parsed(&["rebalance", "Weight", "a", "50", "DryRun", "weight", "b", "9"]);
        let Command::Rebalance { weights, dry_run: true } = rebalance else {
            panic!("{rebalance:?}");
        };
        assert_eq!(weights.into_values().collect::<Vec<_>>(), [50, 9]);
    }
}
