//! `trine balancer check`: keepalived's health script. Cheap and strict.

use std::net::{IpAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use admin::health;
use clap::Args;
use dial::from_own_host;
use serde::Serialize;
use tokio::net::TcpStream;

use super::{Call, Exit, Failure, interface, read, read_pair};

/// Below keepalived's own timeout of one second.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(800);

/// Check that the local balancer responds; the exit code is the result
///
/// keepalived runs this every second. It checks that the process responds and accepts
/// connections. It does not check the nodes, because a balancer must respond even
/// without a quorum. The number of reachable nodes affects the priority separately.
/// If keepalived's interface was deleted and created again, it has keepalived reload.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  trine balancer check --config /etc/trine/balancer.toml && echo ok")]
pub(super) struct Check {
    /// The balancer's configuration
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Check instead that the host has keepalived.address, which keepalived needs to start
    #[arg(long)]
    address: bool,
}

#[derive(Serialize)]
struct Answers {
    /// Always true: otherwise it is an error with exit code 4.
    answers: bool,
}

impl Check {
    pub(super) fn run(self, call: &Call) -> Result<Exit, Failure> {
        if self.address {
            return check_address(call, read_pair(&self.config)?.address);
        }
        let config = read(&self.config)?;
        let is_stale = config.keepalived.as_ref().is_some_and(|pair| !interface::follow(pair));
        let stale = if is_stale { "&stale_interface" } else { "" };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| Failure::failed(format!("cannot start the runtime: {error}")))?;
        let (door, health) = (from_own_host(config.listen), from_own_host(config.health));
        // For `trine cluster doctor`. The balancer's sandbox hides the interfaces from it.
        let holds_ip = config.keepalived.is_some_and(|pair| is_own(pair.virtual_ip.address));
        let asked = async {
            match health::get_at(health, &format!("/livez?holds_ip={holds_ip}{stale}")).await {
                Some(answer) if answer.status == 200 => {}
                Some(answer) => return Err(format!("{health} answers {}", answer.status)),
                None => return Err(format!("no response from {health}")),
            }
            TcpStream::connect(door).await.map(drop).map_err(|error| format!("{door}: {error}"))
        };
        let answered = runtime.block_on(async {
            tokio::time::timeout(ANSWER_WAIT_MAX, asked)
                .await
                .unwrap_or_else(|_| Err(format!("no answer within {ANSWER_WAIT_MAX:?}")))
        });
        answered.map_err(|why| {
            Failure::unreachable("no_answer", format!("the balancer does not answer: {why}"))
        })?;
        call.console
            .result(&Answers { answers: true }, |page| page.line("the balancer answers"))?;
        Ok(Exit::Done)
    }
}

pub(super) fn has_address(address: IpAddr) -> bool {
    // A new IPv6 address is listed before it can be used. A link-local one is not listed,
    // and cannot be bound without its interface.
    let is_link_local = matches!(address, IpAddr::V6(v6) if v6.is_unicast_link_local());
    is_link_local || is_own(address) && UdpSocket::bind((address, 0)).is_ok()
}

fn check_address(call: &Call, address: IpAddr) -> Result<Exit, Failure> {
    if !has_address(address) {
        let what = format!("this host does not have the address {address} yet");
        return Err(Failure::unreachable("NO_ADDRESS", what)
            .next("check the host's network, and keepalived.address in the configuration"));
    }
    let result = serde_json::json!({ "address": address });
    call.console.result(&result, |page| page.line(format_args!("this host has {address}")))?;
    Ok(Exit::Done)
}

fn is_own(address: IpAddr) -> bool {
    if_addrs::get_if_addrs().is_ok_and(|all| all.iter().any(|own| own.ip() == address))
}
