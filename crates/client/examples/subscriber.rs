//! Subscribes to a pattern, and receives a message.

use annulet_client::{Client, Error, SubscriberEvent, Subscription};
use futures_util::StreamExt;

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(std::env::args().nth(1).as_deref().unwrap_or("redis://127.0.0.1:7001")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect(address).await?;
    let mut subscriber = client.subscriber();
    subscriber.subscribe(Subscription::Pattern("price:*".into())).await?;

    client.cmd(["PUBLISH", "price:tea", "4.20"]).await?;
    let Some(event) = subscriber.next().await else { return Ok(()) };
    match event? {
        SubscriberEvent::Message(message) => {
            println!("{:?} is {:?}", message.channel, message.payload)
        }
        SubscriberEvent::Reconnected => println!("messages may be missing: reload the prices"),
    }
    Ok(())
}
