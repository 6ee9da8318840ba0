//! An application that pins its vendor's root, so that it runs only with that vendor's license.
//!
//! The `vendor.root` beside this file is a test root. Replace it with yours.

use std::error::Error;
use std::time::Duration;

use trine_client::{Client, Options, proof};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let root = proof::vendor_root(include_bytes!("vendor.root"))?;
    let client = Client::connect(Options::from_env()?.vendor_root(root)).await?;
    let seat = client.acquire("cad-pro").version("1.0").send().await?;

    let proof = seat.proof().expect("a root is pinned");
    println!("Licensed by {}: {} seats", proof.vendor(), proof.terms().seats);

    for _ in 0..5 {
        // Waits during an outage, and fails if the seat is lost.
        seat.until_usable().await.map_err(|loss| loss.to_string())?;
        tokio::time::sleep(Duration::from_secs(1)).await; // A unit of work.
    }
    drop(seat);
    client.settle(Duration::from_secs(5)).await; // Waits for the release.
    Ok(())
}
