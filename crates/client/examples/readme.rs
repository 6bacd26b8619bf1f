//! The example in the README of the repository. It runs until it is stopped.

use annulet_client::{Client, redis::AsyncTypedCommands};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect("redis://127.0.0.1:7001").await?;
    client.redis().set_ex("greeting", "hello", 60).await?;

    let mut changes = client.watch();
    while let Some(change) = changes.recv().await {
        change.joined.iter().for_each(|node| println!("{} has joined", node.id));
        change.left.iter().for_each(|node| println!("{} has left", node.id));
    }
    Ok(())
}
