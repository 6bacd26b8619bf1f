//! Runs an atomic pipeline of redis-rs that depends on a watched key.

use annulet_client::Client;
use annulet_client::redis::{self, AsyncTypedCommands, RedisError};

#[tokio::main]
async fn main() -> Result<(), RedisError> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), RedisError> {
    let client = Client::connect(address).await?;
    client.redis().hset_multiple("stock", &[("tea", 5), ("rice", 8)]).await?;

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
