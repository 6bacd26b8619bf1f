//! Stores a struct in a key and in a list.

use annulet_client::redis::AsyncCommands;
use annulet_client::{Client, Json};
use serde::{Deserialize, Serialize};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Order {
    item: String,
    count: u32,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(address).await?;
    let order = Order { item: "tea".into(), count: 2 };

    client.set_json("order:7", &order).await?;
    println!("stored: {:?}", client.get_json::<Order>("order:7").await?);

    let mut redis = client.redis();
    let _: usize = redis.rpush("orders", Json(&order).encode()?).await?;
    let popped: Option<Json<Order>> = redis.lpop("orders", None).await?;
    assert_eq!(popped, Some(Json(order)));
    Ok(())
}
