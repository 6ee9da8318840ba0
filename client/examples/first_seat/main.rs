//! The first example of docs/integrate/rust.md. Each line of input is a unit of work.
//!
//! The `vendor.root` beside this file is from a development cluster. Replace it with yours.

use std::error::Error;
use std::time::Duration;

use trine_client::{Client, Options, proof};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let root = proof::vendor_root(include_bytes!("vendor.root"))?;
    let client = Client::connect(Options::from_env()?.vendor_root(root)).await?;
    let seat = client.acquire("cad-pro").send().await?;
    println!("licensed: {}", seat.grant().product);
    for job in std::io::stdin().lines() {
        // Waits during an outage, and fails if the seat is lost.
        seat.until_usable().await.map_err(|loss| loss.to_string())?;
        println!("done: {}", job?);
    }
    drop(seat);
    client.settle(Duration::from_secs(5)).await; // Waits for the release.
    Ok(())
}
