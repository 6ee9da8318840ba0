//! One page of holders and the head of the queue, for a product or a user.

use std::sync::Arc;

use common::failure::Failure;
use trine_client::{CallError, Operator};
use wire::v2::{self, ListSeatsRequest};

use crate::App;
use crate::cache::Loaded;
use crate::pages::ROWS_MAX;
use crate::show::Count;

pub(crate) struct Seats {
    pub(crate) page: v2::ListHoldersReply,
    pub(crate) queue: v2::ListWaitersReply,
    /// Empty without a product.
    pub(crate) reservations: Vec<v2::Reservation>,
}

impl Seats {
    pub(crate) async fn load(app: &Arc<App>, request: ListSeatsRequest) -> Loaded<Self> {
        let request = ListSeatsRequest { limit: ROWS_MAX as u32, ..request };
        app.seats.get(&format!("{request:?}"), |_| Self::read(app.clone(), request)).await
    }

    async fn read(app: Arc<App>, mut request: ListSeatsRequest) -> Result<Self, Failure> {
        let (operator, unread) = (app.connection.operator(), |it| app.connection.unread(&it));
        let seats = Self::list(&operator, &request).await.map_err(unread)?;
        let name = format!("{}{}", request.user, request.name_prefix);
        if name.is_empty() || seats.page.filters_names {
            return Ok(seats);
        }
        // A leader of release 0.1.1 has no index.
        request.search = name;
        Self::list(&operator, &request).await.map_err(unread)
    }

    async fn list(operator: &Operator, request: &ListSeatsRequest) -> Result<Self, CallError> {
        let head = ListSeatsRequest { cursor: 0, borrowed_only: false, ..request.clone() };
        let reservations = async {
            match request.product.as_str() {
                "" => Ok(Vec::new()),
                product => operator.list_reservations(product).await,
            }
        };
        let (page, queue, reservations) = tokio::try_join!(
            operator.list_holders(request),
            operator.list_waiters(&head),
            reservations,
        )?;
        Ok(Self { page, queue, reservations })
    }

    pub(crate) fn has_projects(&self) -> bool {
        self.page.holders.iter().flat_map(|it| &it.checkout).any(|it| !it.project.is_empty())
    }

    /// The distance between the listing and a cluster time.
    pub(crate) fn distance(&self, time_ms: &u64) -> String {
        self.page.as_of.unwrap_or_default().stamp_ms.abs_diff(*time_ms).span()
    }
}
