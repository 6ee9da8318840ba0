//! An application that works only with a seat that its vendor sold.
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

    let work = tokio::time::sleep(Duration::from_secs(5));
    tokio::select! {
        () = work => Ok(seat.release().await?),
        _ = seat.must_stop() => Err("the seat was lost".into()),
    }
}
