//! The flags that choose where licenses come from, and for which devices.

use std::path::PathBuf;

use admin::connection::Connection;
use admin::context::{Purpose, Target};
use clap::Args;
use common::failure::Failure;
use trine_device::Issuer;
use trine_device::station::Station;

use crate::commands::Call;

#[derive(Debug, Args)]
pub(super) struct Source {
    /// Use the product's development quota
    #[arg(long)]
    development: bool,
    /// Refuse an id that was already counted, such as a second board with the same id
    #[arg(long)]
    new_only: bool,
    /// Use this station when the cluster is unavailable or has no stock
    #[arg(long, value_name = "DIR", env = "TRINE_STATION")]
    station: Option<PathBuf>,
    /// Use only the station
    #[arg(long, requires = "station")]
    offline: bool,
}

impl Source {
    pub(super) async fn issuer(&self, call: &Call) -> Result<Issuer, Failure> {
        let issuer = match &self.station {
            Some(dir) if self.offline => Issuer::offline(Station::open(dir).await?),
            Some(dir) => {
                let cluster = connect(call).await.map_err(|failure| failure.or("add --offline"))?;
                Issuer::online(cluster, Some(Station::open(dir).await?))
            }
            None => Issuer::online(connect(call).await?, None),
        };
        Ok(issuer.development(self.development).new_only(self.new_only))
    }
}

/// Connects as an operator if the context has one, else as the line's application.
pub(super) async fn connect(call: &Call) -> Result<Connection, Failure> {
    let resolve = |purpose| Target::resolve(&call.global, purpose);
    Connection::to(resolve(Purpose::Operator).or_else(|_| resolve(Purpose::Application))?).await
}
