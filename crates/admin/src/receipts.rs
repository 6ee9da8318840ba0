//! Receipts and usage reports that the nodes sign for a vendor.

use std::collections::BTreeMap;
use std::time::Duration;

use common::failure::Failure;
use license::product::WallTime;
use trine_activation::RECEIPT_PERIOD;
use wire::v2::SignReportRequest;

use crate::connection::Connection;
use crate::usage::Progress;

/// Has the nodes sign receipts and usage reports.
pub struct Signer<'a> {
    connection: &'a Connection,
    /// The nodes read their history once for all products of a job.
    jobs: BTreeMap<(i64, i64), u64>,
    /// Whether usage reports are divided among the licenses.
    pub by_license: bool,
}

impl<'a> Signer<'a> {
    /// Sends nothing yet.
    pub fn new(connection: &'a Connection) -> Self {
        Self { connection, jobs: BTreeMap::new(), by_license: false }
    }

    /// A receipt for the revision in force.
    pub async fn receipt(&mut self, product: &str, license: &str) -> Result<Vec<u8>, Failure> {
        // A revocation is in force before the nodes have opened their shares of it.
        for _ in 0..50 {
            let status = self.connection.operator().only(license).status().await;
            let status = status.map_err(|error| self.connection.unread(&error))?;
            let shares =
                status.licenses.iter().filter(|it| it.id == license).flat_map(|it| &it.shares);
            if shares.filter(|share| share.state == "live").count() >= 2 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        self.report(product, license, RECEIPT_PERIOD, &|_, _| ()).await
    }

    /// The product's usage report for a period, signed with `license`.
    /// `progress` gets the pages of the history that were read, and their total.
    pub async fn report(
        &mut self,
        product: &str,
        license: &str,
        (WallTime(from_ms), WallTime(to_ms)): (WallTime, WallTime),
        progress: Progress<'_>,
    ) -> Result<Vec<u8>, Failure> {
        let (product, license) = (product.to_owned(), license.to_owned());
        // A job that fails is not used again.
        let job = self.jobs.remove(&(from_ms, to_ms)).unwrap_or(0);
        let by_license = self.by_license && WallTime(to_ms) != RECEIPT_PERIOD.1;
        let mut request = SignReportRequest { product, license, from_ms, to_ms, job, by_license };
        loop {
            let reply = self.connection.operator().sign_report(&request).await;
            let reply = reply.map_err(|error| self.connection.unread(&error))?;
            progress(reply.pages_read, reply.pages);
            if !reply.report.is_empty() {
                self.jobs.insert((from_ms, to_ms), reply.job);
                return Ok(reply.report);
            }
            request.job = reply.job;
        }
    }
}
