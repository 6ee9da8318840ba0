//! Device quotas. The model assumes one license for each product, and honest offline stations.

use std::collections::{BTreeMap, BTreeSet};

use super::{Model, Said, Subject};

/// A change to a product's device quota. Devices and station keys are identified by number.
#[derive(Debug, Clone)]
pub enum DeviceOrder {
    /// Counts the devices that were not counted before, all or none.
    Count(Vec<u128>),
    /// Debits devices to an offline station. The fields are the station's key and the count.
    Draw(u32, u64),
    /// A station's report. The fields are the draw's number from 1, the pairs of serial and device,
    /// and whether the unused rest of the draw is returned.
    Reconcile(usize, Vec<(u64, u128)>, bool),
    /// Adds devices to the deny list if `true`, or else removes them.
    Deny(Vec<u128>, bool),
    /// Allows an application to spend the quota if `true`, or else forbids it.
    Allow(Subject, bool),
}

#[derive(Debug, Clone, Default)]
pub(super) struct Stock {
    counted: BTreeSet<u128>,
    /// Whether each device is on the deny list.
    denied: BTreeMap<u128, bool>,
    lines: BTreeMap<Subject, bool>,
    draws: Vec<Draw>,
}

#[derive(Debug, Clone)]
struct Draw {
    key: u32,
    count: u64,
    reported: u64,
    is_closed: bool,
}

impl Stock {
    fn spent(&self) -> u64 {
        let open = self.draws.iter().filter(|draw| !draw.is_closed);
        self.counted.len() as u64 + open.map(|draw| draw.count - draw.reported).sum::<u64>()
    }
}

impl Model {
    /// Returns the number of devices that are counted or held by stations, over all products.
    pub fn devices_spent(&self) -> u64 {
        self.stocks.values().map(Stock::spent).sum()
    }

    /// Applies a change to a quota. `queue_of` is the calling application, or `None` for an operator.
    pub fn order_devices(
        &mut self,
        product: &'static str,
        line: Option<Subject>,
        order: DeviceOrder,
    ) -> Said {
        self.change_stock(product, line, order).map_or_else(Said::Refused, |()| Said::Done)
    }

    fn change_stock(
        &mut self,
        product: &'static str,
        line: Option<Subject>,
        order: DeviceOrder,
    ) -> Result<(), &'static str> {
        let quota = |it| Some((self.terms(it).devices?, self.serves(it)));
        let (sold, serves) =
            self.editions(product).into_iter().find_map(quota).ok_or("no_device_quota")?;
        let stock = self.stocks.entry(product).or_default();
        if line.is_some_and(|line| stock.lines.get(&line) != Some(&true)) {
            return Err("line_not_allowed");
        }
        let left = sold.saturating_sub(stock.spent());
        let afford =
            |count| serves.and(if count <= left { Ok(()) } else { Err("devices_exhausted") });
        match order {
            DeviceOrder::Count(ids) => {
                if ids.iter().any(|id| stock.denied.get(id) == Some(&true)) {
                    return Err("device_denied");
                }
                let new: BTreeSet<_> =
                    ids.into_iter().filter(|id| !stock.counted.contains(id)).collect();
                if !new.is_empty() {
                    afford(new.len() as u64)?;
                }
                stock.counted.extend(new);
            }
            DeviceOrder::Draw(key, count) => match stock.draws.iter().find(|it| it.key == key) {
                Some(known) if known.is_closed => return Err("device_refused"),
                Some(_) => {}
                None => {
                    afford(count)?;
                    stock.draws.push(Draw { key, count, reported: 0, is_closed: false });
                }
            },
            DeviceOrder::Reconcile(number, entries, closes) => {
                let draw = &mut stock.draws[number - 1];
                draw.reported =
                    entries.iter().map(|(serial, _)| *serial).fold(draw.reported, u64::max);
                draw.is_closed |= closes;
                stock.counted.extend(entries.into_iter().map(|(_, id)| id));
            }
            DeviceOrder::Deny(ids, is_denied) => {
                stock.denied.extend(ids.into_iter().map(|id| (id, is_denied)))
            }
            DeviceOrder::Allow(line, is_allowed) => stock.lines.extend([(line, is_allowed)]),
        }
        Ok(())
    }
}
