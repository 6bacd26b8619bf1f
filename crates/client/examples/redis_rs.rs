//! Uses the typed commands, scripts and atomic pipelines of redis-rs.
//!
//! `cargo run --release --package annulet-client --example redis_rs --features redis -- 127.0.0.1:7000`

use annulet_client::Client;
use redis::{AsyncTypedCommands, RedisError, Script};

#[tokio::main]
async fn main() -> Result<(), RedisError> {
    run(std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:7000")).await
}

pub(crate) async fn run(address: &str) -> Result<(), RedisError> {
    let client = Client::connect([address]).await?;
    let mut connection = client.redis();

    connection.hset_multiple("stock", &[("tea", 5), ("rice", 8)]).await?;
    println!("stock: {:?}", connection.hgetall("stock").await?);

    let sell = Script::new("return redis.call('HINCRBY', KEYS[1], ARGV[1], -1)");
    let left: i64 = sell.key("stock").arg("tea").invoke_async(&mut connection).await?;
    assert_eq!(left, 4);

    let (kinds,): (usize,) = loop {
        let mut watched = client.watch_keys(["stock"]).await?;
        let kinds = watched.hkeys("stock").await?;
        let mut update = redis::pipe();
        update.atomic().sadd("{stock}kinds", kinds).ignore().scard("{stock}kinds");
        if let Some(results) = update.query_async(&mut watched).await? {
            break results;
        }
    };
    assert_eq!(kinds, 2);
    Ok(())
}
