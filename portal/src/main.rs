//! The vendor's portal: tickets, subscriptions, renewal and billing.

#![forbid(unsafe_code)]

mod api;
mod body;
mod cli;
mod db;
mod domain;
mod error;
mod functions;
mod hosting;
mod issuing;
mod limiter;
mod money;
mod outbox;
mod pages;
mod portal;
mod reports;
mod table;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use clap::Parser;
use tracing_subscriber::EnvFilter;

#[tokio::main]
async fn main() -> ExitCode {
    let cli = cli::Cli::parse();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "info,sqlx=warn".into());
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    if cli.json {
        log.json().init();
    } else {
        log.with_ansi(false).init();
    }
    let Err(failure) = cli.run().await else { return ExitCode::SUCCESS };
    eprintln!("{}", if cli.json { failure.to_json() } else { format!("error: {failure}") });
    failure.exit().code().into()
}
