//! Takes a proved seat and decrypts a protected file from stdin to stdout:
//!
//! ```sh
//! cargo run --release -p trine-client --example decrypt vendor.root <model.protected | sha256sum
//! ```
//! `TRINE_HOST`, `TRINE_CA`, `TRINE_CERT` and `TRINE_KEY` select the cluster.

use std::error::Error;
use std::io;
use std::time::Duration;

use trine_client::content::Protected;
use trine_client::{Client, Options, proof};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // A real application compiles its root in with `include_bytes!`.
    let path = std::env::args_os().nth(1).ok_or("usage: decrypt VENDOR-ROOT <FILE")?;
    let root = proof::vendor_root(&std::fs::read(path)?)?;
    let file = Protected::open(io::stdin())?;

    let client = Client::connect(Options::from_env()?.vendor_root(root)).await?;
    let seat = client.acquire(file.product()).send().await?;
    let mut plaintext = file.decrypt(&seat.content_key().await?)?;
    tokio::task::spawn_blocking(move || io::copy(&mut plaintext, &mut io::stdout())).await??;
    drop(seat);
    client.settle(Duration::from_secs(5)).await; // Waits for the release.
    Ok(())
}
