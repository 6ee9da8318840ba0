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
use common::failure::Failure;
use tracing_subscriber::EnvFilter;
use trine_os::{log, watchdog};

#[tokio::main]
async fn main() -> ExitCode {
    let cli = cli::Cli::parse();
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| "info,sqlx=warn".into());
    let logs = tracing_subscriber::fmt().with_env_filter(filter).with_writer(log::Queue::default);
    if cli.json {
        logs.json().init();
    } else {
        logs.with_ansi(false).init();
    }
    tokio::spawn(watchdog::run());
    let on_gap = |lines| tracing::warn!(lines, "standard error did not take some log lines");
    let result = match log::start(on_gap) {
        Ok(()) => cli.run().await,
        Err(error) => Err(Failure::failed(format!("cannot start logging: {error}"))),
    };
    let is_read = log::flush();
    let Err(failure) = result else { return ExitCode::SUCCESS };
    if is_read {
        eprintln!("{}", if cli.json { failure.to_json() } else { format!("error: {failure}") });
    }
    failure.exit().code().into()
}
