//! `trine-portal import`: takes over a vendor directory. It never reads the root key.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use clap::Args;
use common::failure::Failure;
use common::files;
use license::product::LicenseId;
use license::trust::{FirmCertificate, VendorRoot};
use license::vendor::Vendor;
use serde::Serialize;
use serde_json::json;
use trine_activation::File;
use vendor::directory::{FILE_BYTES_MAX, LogLine, VendorDir, system_randomness};
use vendor::passphrase::{self, Typing};

use super::{Passphrase, Signer};
use crate::db::Tx;
use crate::domain::{
    Actor, CustomerInput, Hosting, NameInput, ProductInput, Status, Terms, Ticket, cluster_spelling,
};
use crate::error::{Error, Result};
use crate::portal::Portal;

const PRODUCT_GROUP: &str = "Imported";

#[derive(Args)]
pub(crate) struct Import {
    /// The directory from `trine vendor init`
    vendor_dir: PathBuf,
    /// Sign with this directory's key from now on, after replacing your firm key or root
    #[arg(long)]
    replace_key: bool,
    /// File with the portal's previous passphrase, if this directory has another
    #[arg(long, value_name = "FILE")]
    old_passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    passphrase: Passphrase,
}

/// What was added.
#[derive(Default, Serialize)]
pub(crate) struct Imported {
    root_fingerprint: String,
    products: u32,
    customers: u32,
    tickets: u32,
    revisions: u32,
    warnings: Vec<String>,
}

impl Import {
    pub(crate) async fn run(&self, portal: &Portal, actor: &Actor) -> Result<Imported, Failure> {
        let dir = VendorDir::new(&self.vendor_dir);
        let mut licenses = BTreeMap::<_, Vec<LogLine>>::new();
        for line in dir.log().map_err(|failure| failure.next("fix the log and import again"))? {
            let key = (line.cluster.clone(), LicenseId::parse(&line.license)?);
            licenses.entry(key).or_default().push(line);
        }
        let passphrase = self.passphrase.read()?;
        let root_fingerprint = self.store_key(&dir, &passphrase, portal, actor).await?;
        let mut warnings = Vec::new();
        if self.replace_key || self.old_passphrase_file.is_some() {
            let old = self
                .old_passphrase_file
                .as_deref()
                .map(|it| passphrase::find(Some(it), Typing::Once));
            let (old, mut tx) = (old.transpose()?.map(Signer::new), portal.write(actor).await?);
            warnings = tx.change_passphrase(old.as_ref(), &Signer::new(passphrase)).await?;
            tx.commit().await?;
        }
        let (mut imported, total) =
            (Imported { root_fingerprint, warnings, ..Imported::default() }, licenses.len());
        // One transaction for each license, so that a running portal is not held up.
        for (done, ((cluster, license), mut lines)) in (1..).zip(licenses) {
            lines.sort_by_key(|line| line.serial);
            let name = format!("license {license} of cluster {cluster}");
            let mut tx = portal.write(actor).await?;
            tx.imports = true;
            let warning = imported.license(&mut tx, &lines).await;
            let warning = warning.map_err(|error| Failure::from(error).during(&name))?;
            tx.commit().await?;
            imported.warnings.extend(warning.map(|why| format!("{name}: {why}")));
            if done % 500 == 0 {
                tracing::info!(done, total, "importing licenses");
            }
        }
        Ok(imported)
    }

    /// Returns the root's fingerprint.
    async fn store_key(
        &self,
        dir: &VendorDir,
        passphrase: &str,
        portal: &Portal,
        actor: &Actor,
    ) -> Result<String, Failure> {
        let certificate =
            dir.certificate().map_err(|it| it.next("name a directory from `trine vendor init`"))?;
        let root_file = files::read("vendor root", &dir.root_file(), FILE_BYTES_MAX)?;
        let root = VendorRoot::decode(&root_file).ok().filter(|root| certificate.verify(root));
        let root =
            root.ok_or_else(|| Failure::usage("vendor.root is not the root of firm.cert"))?;
        let mut encrypted =
            input::to_pem(&files::read_raw("firm key", &dir.firm_key(), FILE_BYTES_MAX)?);
        if Vendor::import(certificate.clone(), &encrypted, passphrase.as_bytes()).is_err() {
            // The directory also opens with the passphrase as release 0.1.0 read it.
            let exported =
                dir.open(passphrase)?.export(passphrase.as_bytes(), &mut system_randomness());
            encrypted = exported.map_err(Failure::usage)?.to_string();
        }

        let mut tx = portal.write(actor).await?;
        if let Some(current) = tx.firm_keys().await?.pop() {
            let current =
                FirmCertificate::decode(&current.certificate.0).map_err(Failure::failed)?;
            if current == certificate {
                return Ok(root.fingerprint());
            }
            if current.firm() != certificate.firm() {
                return Err(Failure::usage(format!(
                    "this portal belongs to firm {}",
                    current.firm().0
                ))
                .next("run a separate portal for each firm"));
            }
            if !self.replace_key {
                return Err(Failure::usage("the portal has another key for this firm")
                    .next("if you have replaced your firm key or root, add --replace-key"));
            }
        }
        let row = json!({
            "root": File(root_file), "certificate": File(certificate.encode()),
            "encrypted_key": encrypted,
        });
        let id = tx.insert("firm_keys", row).await?;
        tx.audit("firm_key.import", id, json!({"root": root.fingerprint()})).await?;
        // A restored portal adopts only licenses that were signed after this import.
        tx.request_syncs("TRUE").await?;
        tx.commit().await?;
        Ok(root.fingerprint())
    }
}

impl Imported {
    /// Adds what the portal lacks of one license, and returns a warning if there is one.
    async fn license(&mut self, tx: &mut Tx, lines: &[LogLine]) -> Result<Option<&'static str>> {
        let Some((last, terms)) = lines.last().and_then(|last| Some((last, terms_of(last)?)))
        else {
            return Ok(Some("skipped, because the log lacks its terms; issue it again first"));
        };
        let (ticket, site, product) = match tx.holding(&last.cluster, &last.license).await? {
            Some(it) => {
                let mut site = tx.activation(it.activation_id).await?;
                site.cluster = it.cluster;
                (tx.ticket(it.ticket_id).await?, site, it.product)
            }
            None => {
                let (cluster, product) = (&last.cluster, self.product(tx, last).await?);
                let customer = self.customer(tx, cluster, &last.addendum.licensee).await?;
                self.tickets += 1;
                let ticket = tx.import_ticket(product, customer, terms.clone()).await?;
                let kind = last.machine.as_ref().map_or(last.placement.hosting, |it| it.hosting());
                let mut site = tx.add_activation(&ticket, cluster, Hosting::of(kind)).await?;
                match &last.machine {
                    Some(machine) => tx.store_fingerprint(&mut site, machine).await?,
                    None => tx.update("tickets", ticket.id, json!({"cluster": cluster})).await?,
                }
                let used = json!({"used": {&last.product: last.placement.used}});
                tx.update("activations", site.id, used).await?;
                (ticket, site, last.product.clone())
            }
        };
        let history = tx.history(&site, &product).await?;
        let is_same = |one: &LogLine, other: &LogLine| {
            (&one.license, &one.cluster, one.serial, one.issued_ms)
                == (&other.license, &other.cluster, other.serial, other.issued_ms)
                && (&one.containers, &one.sold) == (&other.containers, &other.sold)
        };
        let is_new = |line: &LogLine| !history.iter().any(|known| is_same(&known.line, line));
        for line in lines.iter().filter(|line| is_new(line)) {
            tx.add_revision(&site, &product, line).await?;
            tx.audit("ticket.import", ticket.id, json!(line)).await?;
            self.revisions += 1;
        }
        if !is_new(last) || ticket.terms == terms || cluster_spelling(&ticket.product) != product {
            return Ok(None);
        }
        let before =
            history.iter().rfind(|it| it.firm_key_id.is_none()).and_then(|it| terms_of(&it.line));
        if before.as_ref() != Some(&ticket.terms) || ticket.status == Status::Revoked {
            return Ok(Some(
                "also changed in the portal, whose terms apply from the next sync; check its ticket",
            ));
        }
        tx.start_ticket(Ticket { terms, ..ticket }).await.map(|_| None)
    }

    async fn product(&mut self, tx: &mut Tx, line: &LogLine) -> Result<i64> {
        let sql = "SELECT MIN(id) FROM products WHERE LOWER(REPLACE(name, '*', '.')) = $1";
        if let Some(id) = tx.number(sql, json!([line.product])).await? {
            return Ok(id);
        }
        let sql = "SELECT id FROM product_groups WHERE name = $1";
        let product_group_id = match tx.number(sql, json!([PRODUCT_GROUP])).await? {
            Some(id) => id,
            None => tx.save_product_group(None, NameInput { name: PRODUCT_GROUP.into() }).await?.id,
        };
        // An imported license keeps its id even if the catalog has given its code away.
        let code = LicenseId::parse(&line.license).map_err(Error::internal)?.product.0;
        let taken = tx.number("SELECT id FROM products WHERE code = $1", json!([code])).await?;
        let name = line.spelling.as_ref().unwrap_or(&line.product).clone();
        if taken.is_some() {
            self.warnings.push(format!(
                "another product has code {code}, so new tickets for {name} get another code"
            ));
        }
        let code = taken.is_none().then_some(code);
        // Its licenses have all kinds of terms, and it has no defaults.
        let (item, unrestricted) = (name.clone(), Some(true));
        let input =
            ProductInput { product_group_id, item, name, code, unrestricted, ..Default::default() };
        self.products += 1;
        Ok(tx.save_product(None, input).await?.id)
    }

    /// Each cluster becomes a customer, named as its licensee. Only earlier imports are
    /// consulted, because a ticket's holder can claim any cluster id.
    async fn customer(&mut self, tx: &mut Tx, cluster: &str, licensee: &str) -> Result<i64> {
        let sql = "SELECT customer_id FROM tickets t JOIN revisions r ON r.ticket_id = t.id \
                   WHERE r.cluster = $1 AND firm_key_id IS NULL \
                   UNION ALL SELECT id FROM customers WHERE reference = $1 AND reseller_id IS NULL \
                   LIMIT 1";
        if let Some(id) = tx.number(sql, json!([cluster])).await? {
            return Ok(id);
        }
        self.customers += 1;
        let name =
            if licensee.trim().is_empty() { format!("Cluster {cluster}") } else { licensee.into() };
        let input = CustomerInput { name, ..Default::default() };
        Ok(tx.save_customer(None, input).await?.id)
    }
}

fn terms_of(line: &LogLine) -> Option<Terms> {
    let terms =
        Terms::from_sold(line.sold.as_ref()?, &line.model.unwrap_or_default(), &line.placement);
    let binding = crate::error::parse(json!(line.addendum)["binding"].take()).ok();
    Some(Terms {
        borrow_content: line.borrow_content.then_some(true),
        binding,
        ..terms.with_lists(line.addendum.clone())
    })
}

impl fmt::Display for Imported {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { root_fingerprint, products, customers, tickets, revisions, warnings } = self;
        writeln!(f, "The portal signs under the root {root_fingerprint}.")?;
        writeln!(
            f,
            "New products: {products}, customers: {customers}, tickets: {tickets}, revisions: {revisions}."
        )?;
        writeln!(f, "If you issue by hand again, import again before the site syncs.")?;
        write!(f, "Run `trine-portal serve` with the same passphrase.")?;
        warnings.iter().try_for_each(|warning| write!(f, "\nwarning: {warning}"))
    }
}
