//! Checkout and vendor terms, on a cluster with one node down.

mod durability;
mod models;
mod requests;
mod tolerance;

use devcluster::Server;
use serde_json::Value;

use super::caller::Caller;
use super::cluster::{Cluster, word};
use super::shared::Shared;

/// A cluster whose vendor has its license request.
struct Site {
    cluster: Cluster,
    ca_fingerprint: String,
}

/// The site that these tests share. Its third node is down.
fn degraded() -> &'static Site {
    static SHARED: Shared<Site> = Shared::new("checkout", |cluster| {
        let site = Site::new(cluster);
        site.cluster.stop(Server::NODES[2]);
        site
    });
    SHARED.get()
}

impl AsRef<Cluster> for Site {
    fn as_ref(&self) -> &Cluster {
        &self.cluster
    }
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

impl Site {
    fn new(cluster: Cluster) -> Self {
        let request = cluster.caller().json(&["license", "request", "-o", "site.request"]);
        Self { cluster, ca_fingerprint: word(&request, "ca_fingerprint") }
    }

    fn caller(&self) -> &Caller {
        self.cluster.caller()
    }

    /// Issues `PRODUCT.license` and installs it.
    fn sell(&self, product: &str, terms: &str) {
        let vendor = self.caller().with("TRINE_VENDOR_PASSPHRASE", "development");
        let issue = format!(
            "vendor issue --request site.request --product {product} {terms} -o {product}.license --force"
        );
        {
            // One issue at a time in the vendor's directory.
            let _turn = self.cluster.servers();
            vendor
                .json(&[&words(&issue)[..], &["--ca-fingerprint", &self.ca_fingerprint]].concat());
        }
        assert_eq!(self.json(&format!("license install {product}.license"))["serving"], true);
    }

    fn json(&self, line: &str) -> Value {
        self.caller().json(&words(line))
    }

    /// The reason for which a command is refused.
    fn refusal(&self, line: &str) -> String {
        self.caller().refused(3, &words(line)).reason
    }

    fn terms(&self, product: &str) -> Value {
        self.json(&format!("license show {product}"))["licenses"][0]["terms"].clone()
    }
}
