//! The steps of a server without a network, and of a production line.

use admin::receipts::Signer;
use license::device::DeviceId;
use serde_json::json;
use trine_activation::File;

use super::world::{World, promise, sale_of};

impl World {
    /// Carries a ticket's update to its server and the receipt back, by one of three routes.
    pub(super) async fn exchange_files(
        &mut self,
        index: usize,
        site: usize,
        route: usize,
    ) -> Option<()> {
        let (sale, place) = (&self.model.sales[index], self.model.places.get(&(index, site))?);
        (sale.is_valid(self.model.today) && !place.may_be_missing && self.model.borrows.is_empty())
            .then_some(())?;
        let (server, ticket) = (self.servers.get(&site)?, &self.tickets[index]["id"]);
        let request = File(server.operator().request_license().await.unwrap().request);
        let path = match route % 3 {
            0 => format!("POST tickets/{ticket}/activate"),
            1 => format!("POST tickets/{ticket}/license"),
            _ => format!("POST activations/{}/license", self.activations(index).await[&site]["id"]),
        };
        let reply = self.vendor().must(&path, json!({"request": request})).await;
        let File(file) = serde_json::from_value(reply["license"].clone()).unwrap();
        for package in license::bundle::split(&file).unwrap() {
            let installed = server.operator().install_license(package.to_vec()).await;
            promise!(P1, installed.is_ok(), "a downloaded license is refused: {installed:?}");
            server.await_licenses().await;
            let terms = license::package::Package::decode(package).unwrap().claimed_terms().clone();
            let receipt = Signer::new(&server.connection)
                .receipt(terms.name.as_str(), &terms.license.to_string())
                .await;
            self.vendor().must("POST signed-files", json!({"file": File(receipt.unwrap())})).await;
        }
        let place = self.model.places.get_mut(&(index, site))?;
        place.held = Some(sale.terms);
        place.customer = if route.is_multiple_of(3) { sale.customer } else { place.customer };
        self.model.offline.insert(site);
        Some(())
    }

    /// Licenses three devices, and ends the shift with a report.
    pub(super) async fn produce(&mut self, index: usize, site: usize) -> Option<()> {
        let sale = Some(&self.model.sales[index]).filter(|it| it.has_quota)?;
        let (operator, now) = (self.servers[&site].operator(), self.time.date().0);
        let ids = [1, 2, 3].map(|it| DeviceId::parse(&format!("{now:016x}{it:02}")).unwrap());
        let before = operator.device_quotas(None).await.unwrap();
        let done = operator.issue_devices(sale.product(), false, &ids).await;
        let must = *self.model.seats_at(index, site).start() > 0;
        promise!(P1, done.is_ok() || !must, "paid devices are refused: {done:?}");
        done.ok()?;
        let licenses = operator.list_licenses().await.unwrap().licenses;
        for (before, after) in before.iter().zip(operator.device_quotas(None).await.unwrap()) {
            let license = licenses.iter().find(|it| it.id == after.license)?;
            self.model.consumed(
                sale_of(&json!(license.feature_map)),
                site,
                (after.issued - before.issued).into(),
            );
        }
        self.reports.until_now = true;
        self.sync(site).await;
        self.reports.until_now = false;
        tokio::time::sleep(std::time::Duration::from_secs(2)).await;
        Some(())
    }
}
