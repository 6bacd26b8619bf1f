//! The Rust client's transactions, blocking commands, subscribers, scans, unsharded databases and redis-rs connection.

use std::collections::{BTreeSet, HashMap};
use std::error::Error as StdError;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulet_client::{Client, Error, Options, Slot, SubscriberEvent, Subscription, Value};
use futures_util::{StreamExt, TryStreamExt};
use redis::AsyncTypedCommands;
use tokio::task::{JoinHandle, JoinSet};

use crate::support::cluster::{CLUSTER, Cluster, ONE_REPLICA, address, fill, info, text};
use crate::support::wait;

type TestResult<T = ()> = Result<T, Box<dyn StdError>>;

const TIMEOUT: Duration = Duration::from_secs(30);
const DATABASE: u8 = 5;
const SHARDED_DATABASES: &str = "ANNULET_NAMENODE__SHARDED_DATABASES";

/// Returns clients of database 0 and of [`DATABASE`]. By default the first is sharded, and the second is not.
async fn connect(cluster: &Cluster) -> TestResult<[Client; 2]> {
    let options = Options::new().timeout(TIMEOUT);
    let namenode = cluster.namenode_address();
    Ok([
        options.clone().connect([&namenode]).await?,
        options.database(DATABASE).connect([&namenode]).await?,
    ])
}

fn owner(cluster: &Cluster, slot: Slot) -> u16 {
    cluster.owners()[slot.index()].expect("an owner")
}

fn drain(cluster: &mut Cluster, port: u16) {
    let output = cluster.annulet(&["drain", &address(port)]);
    assert!(output.status.success(), "{}", text(&output));
    cluster.take_node(port).wait_for_exit(TIMEOUT);
}

fn spawn(client: &Client, command: &'static str) -> JoinHandle<Result<Value, Error>> {
    let client = client.clone();
    tokio::spawn(async move { client.cmd(command.split(' ')).await })
}

fn wait_for_blocked(cluster: &Cluster, clients: u64) {
    wait::until(&format!("{clients} clients are blocked"), TIMEOUT, || {
        cluster.ports().into_iter().map(|port| info(port, "blocked_clients")).sum::<u64>()
            == clients
    });
}

/// Raises three counters, by a command, a transaction and a watched transaction, until `stop`. Returns how often.
async fn count(client: Client, stop: Arc<AtomicBool>) -> Result<u64, Error> {
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        let watched = client.watch_keys(["watched"]).await?;
        let next = client
            .get("watched")
            .await?
            .map_or(0, |it| String::from_utf8_lossy(&it).parse::<u64>().expect("a number"))
            + 1;
        if watched.exec(client.pipeline().set("watched", next.to_string())).await?.is_some() {
            let pair = client.pipeline().incr("pair").incr("{pair}twin").exec().await?;
            assert_eq!(pair[0], pair[1]);
            client.incr("single").await?;
            rounds += 1;
        }
    }
    Ok(rounds)
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_pops_and_scans_go_on_without_an_error_while_their_node_is_replaced()
-> TestResult {
    let mut cluster = Cluster::start(1);
    let first = cluster.ports()[0];
    fill(first, "key", 5000);
    let clients = connect(&cluster).await?;
    let mut scan = clients[0].scan("key:*");
    let mut keys: Vec<_> = scan.by_ref().take(10).try_collect().await?;
    let pops = clients.each_ref().map(|client| spawn(client, "BRPOPLPUSH q {q}done 0"));
    let tail = spawn(&clients[0], "XREAD BLOCK 0 STREAMS log $");
    wait_for_blocked(&cluster, 3);
    let stop = Arc::<AtomicBool>::default();
    let loads = clients
        .each_ref()
        .map(|client| (0..3).map(|_| count(client.clone(), stop.clone())).collect::<JoinSet<_>>());

    cluster.add_node();
    cluster.settle();
    drain(&mut cluster, first);

    stop.store(true, Ordering::Relaxed);
    for ((client, load), pop) in clients.iter().zip(loads).zip(pops) {
        let rounds = load.join_all().await.into_iter().sum::<Result<u64, _>>()?;
        assert_eq!(
            client.mget(["watched", "pair", "single"]).await?,
            vec![Some(rounds.to_string().into()); 3]
        );
        client.cmd(["LPUSH", "q", "one", "two"]).await?;
        assert_eq!(pop.await??.as_str(), Some("one"));
        assert_eq!(client.cmd(["LLEN", "q"]).await?, Value::Integer(1));
    }
    tail.await?.expect_err("a retry could skip entries");
    keys.extend(scan.try_collect::<Vec<_>>().await?);
    assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (5000, 5000));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_node_fails_its_pops_and_aborts_its_watches_and_the_client_goes_on() -> TestResult
{
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    let [sharded, client] = connect(&cluster).await?;
    fill(cluster.ports()[0], "key", 3000);
    let watched = client.watch_keys(["k"]).await?;
    let pop = spawn(&client, "BLPOP q 0");
    wait_for_blocked(&cluster, 1);
    // Leaves an idle connection to the node.
    client.pipeline().incr("n").exec().await?;

    cluster.take_node(owner(&cluster, Slot::of_database(DATABASE).expect("a database"))).kill();

    assert!(matches!(pop.await?, Err(Error::Indeterminate { .. })));
    assert_eq!(watched.exec(client.pipeline().incr("n")).await?, None);
    let (results, keys) = tokio::try_join!(
        client.pipeline().incr("n").exec(),
        sharded.scan("*").try_collect::<Vec<_>>()
    )?;
    assert_eq!((results, keys.len()), (vec![Ok(Value::Integer(2))], 3000));
    assert_eq!(client.incr("n").await?, 3);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pop_without_a_timeout_ends_when_its_node_hangs() -> TestResult {
    let mut cluster = Cluster::start_with(3, &[ONE_REPLICA]);
    let [client, _] = connect(&cluster).await?;
    let pop = spawn(&client, "BLPOP q 0");
    wait_for_blocked(&cluster, 1);
    cluster.node(owner(&cluster, Slot::of_key(b"q"))).pause();
    assert!(matches!(pop.await?, Err(Error::Indeterminate { .. })));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_commands_hold_up_nothing_and_take_nothing_once_they_are_dropped() -> TestResult {
    let cluster = Cluster::start(1);
    let [client, _] = connect(&cluster).await?;
    let pops: Vec<_> = (0..100).map(|_| spawn(&client, "BLPOP q 0")).collect();
    wait_for_blocked(&cluster, 100);
    client.incr("{q}n").await?;
    client.pipeline().incr("{q}n").exec().await?;
    assert_eq!(client.cmd(["BLPOP", "q", "0.01"]).await?, Value::Null);
    pops.iter().for_each(JoinHandle::abort);
    wait_for_blocked(&cluster, 0);
    client.cmd(["LPUSH", "q", "kept"]).await?;
    assert_eq!(client.cmd(["LPOP", "q"]).await?.as_str(), Some("kept"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_reports_a_drain_and_a_crash_and_keeps_its_subscriptions() -> TestResult {
    let mut cluster = Cluster::start(1);
    let [client, _] = connect(&cluster).await?;
    let mut subscriber = client.subscriber();
    let ended = Subscription::Channel("ended".into());
    for subscription in [
        ended.clone(),
        Subscription::Channel("a".into()),
        Subscription::Pattern("b*".into()),
        Subscription::ShardChannel("c".into()),
    ] {
        subscriber.subscribe(subscription).await?;
    }
    subscriber.unsubscribe(&ended).await?;
    for remove in [drain, |cluster: &mut Cluster, port| cluster.take_node(port).kill()] {
        let old = cluster.ports()[0];
        cluster.add_node();
        cluster.settle();
        remove(&mut cluster, old);
        assert_eq!(subscriber.try_next().await?, Some(SubscriberEvent::Reconnected));
        wait::until("the node has left", TIMEOUT, || client.topology().members().len() == 1);
        client.cmd(["PUBLISH", "ended", "text"]).await?;
        for (verb, channel, pattern) in
            [("PUBLISH", "a", None), ("PUBLISH", "bb", Some("b*".into())), ("SPUBLISH", "c", None)]
        {
            client.cmd([verb, channel, "text"]).await?;
            let SubscriberEvent::Message(message) = subscriber.recv().await? else {
                panic!("a second gap")
            };
            assert_eq!((message.channel, message.pattern), (channel.into(), pattern));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn published_messages_arrive_in_order_and_count_the_subscribers_of_all_nodes() -> TestResult {
    let cluster = Cluster::start(3);
    for (client, channel) in connect(&cluster).await?.iter().zip(["a", "b"]) {
        let mut subscriber = client.subscriber();
        subscriber.subscribe(Subscription::Channel(channel.into())).await?;
        let texts = (0..200).map(|number| number.to_string());
        let all =
            texts.clone().fold(client.pipeline(), |all, text| all.cmd(["PUBLISH", channel, &text]));
        assert_eq!(all.run().await, vec![Ok(Value::Integer(1)); 200]);
        for text in texts {
            let event = subscriber.try_next().await?;
            assert!(matches!(event, Some(SubscriberEvent::Message(it)) if it.payload == text));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn publishing_goes_on_without_an_error_while_its_node_drains() -> TestResult {
    let mut cluster = Cluster::start(1);
    let [client, _] = connect(&cluster).await?;
    client.cmd(["PUBLISH", "a", "text"]).await?;
    let first = cluster.ports()[0];
    cluster.add_node();
    cluster.settle();
    let drained = tokio::task::spawn_blocking(move || {
        drain(&mut cluster, first);
        cluster
    });
    while !drained.is_finished() {
        client.cmd(["PUBLISH", "a", "text"]).await?;
    }
    drained.await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_is_refused_changes_nothing() -> TestResult {
    let cluster = Cluster::start(2);
    let [client, _] = connect(&cluster).await?;
    for other in ["EXEC", "DISCARD", "SELECT 1", "SET a", "FLUSHALL"] {
        let error = client
            .pipeline()
            .incr("a")
            .cmd(other.split(' '))
            .incr("a")
            .exec()
            .await
            .expect_err(other);
        assert!(
            !error.may_have_run() && !error.to_string().contains("EXECABORT"),
            "{other}: {error}"
        );
    }
    let connection = &mut client.redis();
    redis::pipe().atomic().incr("a", 1).rename("a", "b").del("b").exec_async(connection).await?;
    redis::pipe()
        .cmd("MULTI")
        .incr("a", 1)
        .cmd("EXEC")
        .exec_async(connection)
        .await
        .expect_err("a shared connection");

    let mut watched = client.watch_keys(["b", "a"]).await?;
    client.pipeline().incr("a").del("a").exec().await?;
    let mut update = redis::pipe();
    update.atomic().incr("a", 1);
    assert_eq!(update.query_async::<Option<(i64,)>>(&mut watched).await?, None);
    update.exec_async(&mut watched).await.expect_err("not watched any more");
    assert_eq!(client.dbsize().await?, 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_rs_gets_replies_and_errors_of_every_type() -> TestResult {
    let cluster = Cluster::start(2);
    for client in connect(&cluster).await? {
        let connection = &mut client.redis();
        connection
            .mset(&(0..300).map(|number| (format!("key:{number}"), number)).collect::<Vec<_>>())
            .await?;
        let keys: Vec<String> = connection.scan_match("key:*").await?.try_collect().await?;
        assert_eq!(keys.len(), 300);
        assert_eq!(connection.mget(&["key:7", "none"]).await?, [Some("7".into()), None]);
        connection.hset("hash", "a", 1).await?;
        assert_eq!(connection.hgetall("hash").await?, HashMap::from([("a".into(), "1".into())]));
        connection.sadd("set", "a").await?;
        assert_eq!(connection.smembers("set").await?, ["a".into()].into());
        connection.zadd("zset", "a", 1.5).await?;
        assert_eq!(connection.zrange_withscores("zset", 0, -1).await?, [("a".into(), 1.5)]);
        assert_eq!(connection.bzpopmin("zset", 0.0).await?, Some(("zset".into(), "a".into(), 1.5)));
        connection.xadd("log", "1-1", &[("a", 1)]).await?;
        assert_eq!(
            connection.xread(&["log"], &["0"]).await?.expect("entries").keys[0].ids[0].id,
            "1-1"
        );
        assert_eq!(connection.incr("set", 1).await.expect_err("a set").code(), Some("WRONGTYPE"));
        for mut pipeline in [redis::pipe(), redis::pipe().atomic().clone()] {
            let error = pipeline
                .scard("set")
                .incr("set", 1)
                .exec_async(connection)
                .await
                .expect_err("a set");
            let errors = error.into_server_errors().expect("of single commands");
            assert!(matches!(&*errors, [(1, error)] if error.code() == "WRONGTYPE"));
        }
    }
    let mut plain = crate::support::Client::connect(cluster.ports()[0]);
    plain.call(&["SELECT", &DATABASE.to_string()]);
    assert_eq!(plain.call(&["GET", "key:7"]).text(), "7");
    Ok(())
}

/// Checks that keys without a hash tag work together in the client's database, which must be empty.
async fn use_keys_together(client: &Client) -> TestResult {
    let sent = client.stats().sent;
    client.cmd(["MSET", "a", "1", "b", "2"]).await?;
    assert_eq!(client.stats().sent, sent + 1, "MSET is not split");
    client.cmd(["RENAME", "b", "c"]).await?;
    let results = client.pipeline().incr("a").incr("c").cmd(["DBSIZE"]).exec().await?;
    assert_eq!(results, [2, 3, 2].map(|number| Ok(Value::Integer(number))));
    let watched = client.watch_keys(["a", "b"]).await?;
    assert!(watched.exec(client.pipeline().incr("c")).await?.is_some());
    let script = "return redis.call('GET', 'c') + #redis.call('KEYS', '*')";
    assert_eq!(client.cmd(["EVAL", script, "0"]).await?, Value::Integer(6));
    assert_eq!(client.dbsize().await?, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_sharded_databases_any_keys_of_database_0_work_together() -> TestResult {
    let mut cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, "none")]);
    let [client, _] = connect(&cluster).await?;
    use_keys_together(&client).await?;
    client.cmd(["FLUSHDB"]).await?;
    cluster.namenode().kill();
    use_keys_together(&Client::connect([address(cluster.ports()[0])]).await?).await
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_go_to_the_owners_in_a_sharded_database_other_than_0() -> TestResult {
    let mut cluster = Cluster::start_with(2, &[(SHARDED_DATABASES, "all")]);
    let [other, by_namenode] = connect(&cluster).await?;
    cluster.namenode().kill();
    let by_datanode =
        Options::new().database(DATABASE).connect([address(cluster.ports()[0])]).await?;
    for client in [by_namenode, by_datanode] {
        let keys = (0..100).map(|number| format!("key:{number}"));
        client.mset(keys.clone().map(|key| (key, "v"))).await?;
        assert_eq!((client.dbsize().await?, other.dbsize().await?), (100, 0));
        assert_eq!(client.del(keys).await?, 100);
        assert_eq!(client.pipeline().incr("a").incr("b").exec().await?.len(), 2);
        assert_eq!(client.del(["a", "b"]).await?, 2);
        assert_eq!(client.stats().moved, 0);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_namenode_transactions_use_the_given_client_ports_and_no_others() -> TestResult {
    let mut cluster = Cluster::start(2);
    let ports = cluster.ports();
    Options::new()
        .database(16)
        .connect([cluster.namenode_address()])
        .await
        .expect_err("no such database");
    cluster.namenode().kill();
    let seeds = [ports[0] + CLUSTER, ports[1]].map(address);
    use_keys_together(&Options::new().database(DATABASE).connect(&seeds).await?).await?;
    let client = Client::connect(&seeds).await?;
    client.pipeline().incr("a").exec().await?;
    assert_eq!(client.incr("a").await?, 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_url_selects_the_user_and_the_database_also_after_its_node_has_left() -> TestResult {
    let mut cluster = Cluster::start(2);
    let [sharded, unsharded] = connect(&cluster).await?;
    let seed = cluster.ports()[0];
    let rules = ["ACL", "SETUSER", "ali", "on", ">a@b", "~ali:*"];
    let needed = ["+info", "+cluster|slots", "+select", "+incr", "+multi", "+exec"];
    let rules = [&rules[..], &needed].concat();
    crate::support::Client::connect(seed).call(&rules);
    Client::connect(format!("redis://ali:wrong@{}", address(seed))).await.expect_err("refused");
    let ali = Client::connect(format!("redis://ali:a%40b@{}/{DATABASE}", address(seed))).await?;
    drain(&mut cluster, seed);
    ali.pipeline().incr("ali:a").incr("ali:b").exec().await?;
    assert_eq!((sharded.dbsize().await?, unsharded.dbsize().await?), (0, 2));
    let refused = ali.incr("other").await.expect_err("not a key of this user");
    assert_eq!(refused.server().map(|error| error.code.as_str()), Some("NOPERM"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_without_keys_keep_their_place_in_a_pipeline() -> TestResult {
    let cluster = Cluster::start(2);
    for client in connect(&cluster).await? {
        for round in 0..20 {
            let script = redis::Script::new(&format!("return {round}"));
            let mut pipeline = redis::pipe();
            pipeline.cmd("FLUSHALL").ignore();
            for key in 0..50 {
                pipeline.set(key, 1).ignore();
            }
            pipeline.cmd("DBSIZE").load_script(&script).ignore().invoke_script(&script.key(round));
            assert_eq!(pipeline.query_async::<(u64, u64)>(&mut client.redis()).await?, (50, round));
        }
    }
    Ok(())
}
