//! HELLO [2 | 3 [AUTH username password] [SETNAME name]]
//!
//! Sets the protocol version of replies, and returns facts about the server. Without a version nothing changes.
//!
//! > HELLO 4
//! (error) NOPROTO unsupported protocol version

use annulet_resp::Version;

use super::auth::log_in;
use super::client::is_attribute;
use crate::api::prelude::*;
use crate::api::server::REDIS_VERSION;

pub(crate) const SPEC: Spec = Spec {
    name: "hello",
    summary: "Chooses the protocol version and describes the server.",
    since: "6.0.0",
    group: Group::Connection,
    arity: Arity::AtLeast(1),
    keys: Keys::None,
    flags: Flags::FAST
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::NO_SCRIPT)
        .and(Flags::NO_AUTH)
        .and(Flags::ALLOW_BUSY)
        .and(Flags::CONNECTION)
        .and(Flags::ENDS_BATCH)
        .and(Flags::BEFORE_MULTI)
        .and(Flags::SECRET_OPTIONS),
    run: Run::Session(run),
    extras: &Extras::NONE,
};

fn run(cx: &mut SessionContext<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let HelloOptions { version, credentials, name } = HelloOptions::parse(args)?;
    if let Some((user, password)) = credentials {
        log_in(cx, args.name(), user, password)?;
    }
    if !cx.session.authenticated {
        return Err(Error::HelloWithoutAuth);
    }
    if let Some(name) = name {
        cx.session.name = name.into();
    }
    if let Some(version) = version {
        cx.session.version = version;
    }
    describe(cx, reply);
    Ok(())
}

fn describe(cx: &SessionContext<'_>, reply: &mut Reply<'_>) {
    // The reply is in the version just chosen, which `reply` does not know of. Only the header of a map tells the two
    // versions apart here.
    reply.raw(match cx.session.version {
        Version::Resp2 => b"*14\r\n",
        Version::Resp3 => b"%7\r\n",
    });
    reply.bulk_field("server", "redis");
    reply.bulk_field("version", REDIS_VERSION);
    reply.integer_field("proto", i64::from(cx.session.version.number()));
    reply.integer_field("id", cx.session.id as i64);
    reply.bulk_field("mode", cx.server.mode().name());
    reply.bulk_field("role", "master");
    reply.bulk(b"modules");
    reply.array(0);
}

/// The options of a HELLO request.
pub struct HelloOptions<'a> {
    /// The version of the protocol that the client asks for.
    pub version: Option<Version>,
    /// The user name and the password.
    pub credentials: Option<(&'a [u8], &'a [u8])>,
    /// The new name of the connection.
    pub name: Option<&'a [u8]>,
}

impl std::fmt::Debug for HelloOptions<'_> {
    /// Shows no password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("HelloOptions").field("version", &self.version).finish_non_exhaustive()
    }
}

impl<'a> HelloOptions<'a> {
    /// Parses a whole request, with the name of the command.
    ///
    /// # Errors
    /// For an unsupported version, an unknown option, or an invalid name.
    pub fn parse(args: Args<'a>) -> Result<Self, Error> {
        let version = match args.get(1) {
            Some(number) => {
                let number = parse_integer(number).ok_or(Error::ProtocolVersionNotAnInteger)?;
                Some(Version::from_number(number).ok_or(Error::UnsupportedProtocol)?)
            }
            None => None,
        };
        let mut hello = Self { version, credentials: None, name: None };
        let mut at = 2;
        while let Some(option) = args.get(at) {
            if option.eq_ignore_ascii_case(b"auth") && args.len() > at + 2 {
                hello.credentials = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if option.eq_ignore_ascii_case(b"setname") && args.len() > at + 1 {
                let name = args.at(at + 1);
                if !is_attribute(name) {
                    return Err(Error::InvalidClientName);
                }
                hello.name = Some(name);
                at += 2;
            } else {
                return Err(Error::HelloOption { option: typed(option) });
            }
        }
        Ok(hello)
    }
}
