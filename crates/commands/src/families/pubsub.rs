//! Commands on channels and their subscribers. The DataNode knows the subscribers and runs these.
//!
//! SUBSCRIBE channel [channel ...], PSUBSCRIBE pattern [pattern ...], SSUBSCRIBE and their UNSUBSCRIBE commands, PUBLISH
//! channel message, SPUBLISH, PUBSUB CHANNELS [pattern], NUMSUB [channel ...], NUMPAT, SHARDCHANNELS, SHARDNUMSUB. Channels
//! span the cluster: a subscriber gets messages that were published on any node.

use crate::api::prelude::*;
use crate::api::spec::{ChannelKind, PubSub};

const SUBSCRIBING: Flags =
    Flags::PUBSUB.and(Flags::NO_SCRIPT).and(Flags::LOADING).and(Flags::STALE);

const SUBSCRIBE: Spec = Spec {
    name: "subscribe",
    summary: "Subscribes to channels.",
    since: "2.0.0",
    group: Group::PubSub,
    arity: Arity::AtLeast(2),
    keys: Keys::None,
    flags: SUBSCRIBING,
    run: Run::PubSub(PubSub::Subscribe(ChannelKind::Named)),
    extras: &Extras::NONE,
};

const PSUBSCRIBE: Spec = Spec {
    name: "psubscribe",
    summary: "Subscribes to all channels whose names match a pattern.",
    run: Run::PubSub(PubSub::Subscribe(ChannelKind::Pattern)),
    ..SUBSCRIBE
};

const SSUBSCRIBE: Spec = Spec {
    name: "ssubscribe",
    summary: "Subscribes to sharded channels.",
    since: "7.0.0",
    keys: Keys::Channels { many: true },
    run: Run::PubSub(PubSub::Subscribe(ChannelKind::Sharded)),
    ..SUBSCRIBE
};

const UNSUBSCRIBE: Spec = Spec {
    name: "unsubscribe",
    summary: "Ends subscriptions to channels.",
    arity: Arity::AtLeast(1),
    run: Run::PubSub(PubSub::Unsubscribe(ChannelKind::Named)),
    ..SUBSCRIBE
};

const PUNSUBSCRIBE: Spec = Spec {
    name: "punsubscribe",
    summary: "Ends subscriptions by pattern.",
    run: Run::PubSub(PubSub::Unsubscribe(ChannelKind::Pattern)),
    ..UNSUBSCRIBE
};

const SUNSUBSCRIBE: Spec = Spec {
    name: "sunsubscribe",
    summary: "Ends subscriptions to sharded channels.",
    since: "7.0.0",
    keys: Keys::Channels { many: true },
    run: Run::PubSub(PubSub::Unsubscribe(ChannelKind::Sharded)),
    ..UNSUBSCRIBE
};

const PUBLISH: Spec = Spec {
    name: "publish",
    summary: "Sends a message to the subscribers of a channel and returns their number.",
    arity: Arity::Exactly(3),
    flags: Flags::PUBSUB
        .and(Flags::LOADING)
        .and(Flags::STALE)
        .and(Flags::FAST)
        .and(Flags::PLAIN_CACHE),
    run: Run::PubSub(PubSub::Publish(ChannelKind::Named)),
    ..SUBSCRIBE
};

const SPUBLISH: Spec = Spec {
    name: "spublish",
    summary: "Sends a message to the subscribers of a sharded channel and returns their number.",
    since: "7.0.0",
    keys: Keys::Channels { many: false },
    run: Run::PubSub(PubSub::Publish(ChannelKind::Sharded)),
    ..PUBLISH
};

const PUBSUB: Spec = Spec {
    name: "pubsub",
    summary: "Has subcommands that inspect Pub/Sub channels.",
    since: "2.8.0",
    arity: Arity::AtLeast(2),
    flags: Flags::CONTAINER,
    run: Run::Session(crate::api::container::run),
    ..SUBSCRIBE
};

const ASKING: Flags = Flags::PUBSUB.and(Flags::LOADING).and(Flags::STALE);

const CHANNELS: Spec = Spec {
    name: "pubsub|channels",
    summary: "Returns the channels that have subscribers.",
    flags: ASKING,
    run: Run::PubSub(PubSub::Channels(ChannelKind::Named)),
    ..PUBSUB
};

const SHARDCHANNELS: Spec = Spec {
    name: "pubsub|shardchannels",
    summary: "Returns the sharded channels that have subscribers.",
    since: "7.0.0",
    run: Run::PubSub(PubSub::Channels(ChannelKind::Sharded)),
    ..CHANNELS
};

const NUMSUB: Spec = Spec {
    name: "pubsub|numsub",
    summary: "Returns the numbers of subscribers of channels.",
    run: Run::PubSub(PubSub::Count(ChannelKind::Named)),
    ..CHANNELS
};

const SHARDNUMSUB: Spec = Spec {
    name: "pubsub|shardnumsub",
    summary: "Returns the numbers of subscribers of sharded channels.",
    since: "7.0.0",
    run: Run::PubSub(PubSub::Count(ChannelKind::Sharded)),
    ..CHANNELS
};

const NUMPAT: Spec = Spec {
    name: "pubsub|numpat",
    summary: "Returns the number of different patterns that clients subscribe to.",
    arity: Arity::Exactly(2),
    run: Run::PubSub(PubSub::Patterns),
    ..CHANNELS
};

const HELP: Spec = Spec {
    name: "pubsub|help",
    summary: "Lists the subcommands of PUBSUB.",
    since: "6.2.0",
    group: CHANNELS.group,
    ..crate::api::container::HELP
};

/// The commands of this family, in any order.
pub(crate) const ROWS: &[&Spec] = &[
    &SUBSCRIBE,
    &PSUBSCRIBE,
    &SSUBSCRIBE,
    &UNSUBSCRIBE,
    &PUNSUBSCRIBE,
    &SUNSUBSCRIBE,
    &PUBLISH,
    &SPUBLISH,
    &PUBSUB,
    &CHANNELS,
    &SHARDCHANNELS,
    &NUMSUB,
    &SHARDNUMSUB,
    &NUMPAT,
    &HELP,
];
