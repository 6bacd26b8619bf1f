//! The first example of the README: typed commands, a pipeline and a script.

use annulet_client::Client;
use annulet_client::redis::{self, AsyncTypedCommands, RedisResult, Script};

#[tokio::main]
async fn main() -> RedisResult<()> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> RedisResult<()> {
    let client = Client::connect(address).await?;
    let mut redis = client.redis();

    // Every type has typed commands.
    redis.set_ex("greeting", "hello", 60).await?;
    redis.hset_multiple("stock", &[("tea", 5), ("rice", 8)]).await?;
    redis.rpush("jobs", "invoice").await?;
    redis.sadd("tags", "new").await?;
    redis.zadd("scores", "ali", 42).await?;
    redis.xadd("events", "*", &[("sold", "tea")]).await?;
    assert_eq!(redis.zscore("scores", "ali").await?, Some(42.0));

    // A pipeline sends each command to the node that holds its key.
    let (greeting, rice): (String, i64) =
        redis::pipe().get("greeting").hget("stock", "rice").query_async(&mut redis).await?;
    assert_eq!((greeting.as_str(), rice), ("hello", 8));

    // A script runs on the node that holds its keys.
    let sell = Script::new("return redis.call('HINCRBY', KEYS[1], ARGV[1], -1)");
    let left: i64 = sell.key("stock").arg("tea").invoke_async(&mut redis).await?;
    assert_eq!(left, 4);
    Ok(())
}
