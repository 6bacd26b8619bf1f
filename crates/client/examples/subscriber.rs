//! Subscribes to a pattern, and receives a message.
//!
//! `cargo run --release --package annulet-client --example subscriber -- 127.0.0.1:7000`

use annulet_client::{Client, Error, SubscriberEvent, Subscription};

#[tokio::main]
async fn main() -> Result<(), Error> {
    run(std::env::args().nth(1).as_deref().unwrap_or("127.0.0.1:7000")).await
}

pub(crate) async fn run(address: &str) -> Result<(), Error> {
    let client = Client::connect([address]).await?;
    let mut subscriber = client.subscriber();
    subscriber.subscribe(Subscription::Pattern("price:*".into())).await?;

    client.cmd(["PUBLISH", "price:tea", "4.20"]).await?;
    match subscriber.next().await? {
        SubscriberEvent::Message(message) => {
            println!("{:?} is {:?}", message.channel, message.payload)
        }
        SubscriberEvent::Reconnected => println!("messages may be missing: reload the prices"),
    }
    Ok(())
}
