//! Seats that stay borrowed from a site that has given up its ticket.
//!
//! A borrow cannot be recalled, so the ticket's next site gets that many fewer until it ends.

use std::fmt;

use common::dates::show_date;
use license::product::WallTime;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::Ticket;
use crate::db::Tx;
use crate::error::Result;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub(crate) struct Borrowed {
    pub activation_id: i64,
    /// As clusters spell it.
    pub product: String,
    pub seats: u64,
    /// When the last of them ends.
    pub until: String,
}

impl fmt::Display for Borrowed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { product, seats, until, .. } = self;
        write!(
            f,
            "Seats of {product} that stay borrowed from an earlier site: {seats}, until {until}."
        )
    }
}

impl Ticket {
    pub(crate) fn borrowed_elsewhere(&self, site: i64) -> impl Iterator<Item = &Borrowed> {
        self.borrowed.iter().filter(move |it| it.activation_id != site)
    }
}

impl Tx {
    /// Records the seats that a site names with a revocation, and returns whether that is news.
    /// Anyone can send an old receipt again, so only the `first` can raise them.
    pub(crate) async fn record_borrows(
        &mut self,
        (ticket, activation_id): (i64, i64),
        product: &str,
        named: Option<(u64, WallTime)>,
        is_first: bool,
    ) -> Result<bool> {
        let mut ticket = self.current_ticket(ticket).await?;
        let is_own = |it: &mut Borrowed| it.activation_id == activation_id && it.product == product;
        let known = ticket.borrowed.extract_if(.., is_own).last();
        let (seats, until) = named.filter(|it| it.1 > self.now).unwrap_or((0, self.now));
        let mut new =
            Borrowed { activation_id, product: product.into(), seats, until: show_date(until) };
        match &known {
            _ if is_first => {}
            Some(known) if seats < known.seats => new.until = new.until.min(known.until.clone()),
            _ => return Ok(false),
        }
        if known.as_ref() == Some(&new).filter(|it| it.seats > 0) {
            return Ok(false);
        }
        self.audit("ticket.borrowed", ticket.id, json!(new)).await?;
        ticket.borrowed.extend(Some(new).filter(|it| it.seats > 0));
        self.advance(ticket).await.map(|_| true)
    }

    /// For a site that has the ticket again and counts them itself, or that is written off.
    pub(crate) async fn forget_borrows(&mut self, ticket: i64, site: i64) -> Result<()> {
        let ticket = self.current_ticket(ticket).await?;
        let borrowed: Vec<_> = ticket.borrowed_elsewhere(site).cloned().collect();
        if borrowed != ticket.borrowed {
            self.advance(Ticket { borrowed, ..ticket }).await?;
        }
        Ok(())
    }
}
