//! The subcommands of PUBSUB.

use annulet_commands::{ChannelKind, Glob, Mode, Outcome, PubSub};
use annulet_resp::{Args, Error, Reply};

use super::PubSubBroker;

impl PubSubBroker {
    /// Answers a subcommand of PUBSUB for a client of a port of this mode. Slots may be locked.
    pub(crate) fn inspect(
        &self,
        command: PubSub,
        args: Args<'_>,
        mode: Mode,
        reply: &mut Reply<'_>,
    ) -> Outcome {
        match command {
            PubSub::Channels(_) if args.len() > 3 => {
                let subcommand = annulet_resp::typed(args.at(1));
                return Err(Error::SubcommandArguments { command: "pubsub", subcommand });
            }
            PubSub::Channels(kind) => {
                let names =
                    self.names(kind, args.get(2).map(Glob::new).transpose()?.as_ref(), mode);
                reply.array(names.len());
                names.iter().for_each(|name| reply.bulk(name));
            }
            PubSub::Count(kind) => {
                reply.array(2 * (args.len() - 2));
                for channel in args.iter().skip(2) {
                    reply.bulk(channel);
                    reply.integer(self.subscribers(kind, channel, mode) as i64);
                }
            }
            PubSub::Patterns => {
                reply.integer(self.names(ChannelKind::Pattern, None, mode).len() as i64)
            }
            PubSub::Publish(_) | PubSub::Subscribe(_) | PubSub::Unsubscribe(_) => {
                return Err(Error::Syntax);
            }
        }
        Ok(())
    }
}
