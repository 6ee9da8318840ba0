//! The calls of `trine.v2.Entitlements`. Release 0.1.0 answers them with `UNKNOWN_CALL`.

use wire::v2::{self, entitlements_client::EntitlementsClient};

use super::{Operator, REPLY_BYTES_MAX};
use crate::connection::Connection;
use crate::core::origin;
use crate::error::CallError;

impl Operator {
    /// One page of live leases.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_holders(
        &self,
        request: &v2::ListSeatsRequest,
    ) -> Result<v2::ListHoldersReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            service(connection).list_holders(self.in_account(request)).await
        })
        .await
    }

    /// One page of queued requests.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_waiters(
        &self,
        request: &v2::ListSeatsRequest,
    ) -> Result<v2::ListWaitersReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            service(connection).list_waiters(self.in_account(request)).await
        })
        .await
    }

    /// The terms in force of every license, and how much of each is used.
    ///
    /// # Errors
    /// No answer before the retry deadline, or not allowed.
    pub async fn list_terms(&self) -> Result<v2::ListTermsReply, CallError> {
        self.pages(|page| {
            self.ask_over(self.core.patiently(), move |connection| {
                let request = v2::ListTermsRequest { page: Some(page.clone()) };
                async move { service(connection).list_terms(request).await }
            })
        })
        .await
    }

    /// Starts emergency mode for a license (FIRM:PRODUCT:TMR). Does nothing while it is on.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn start_emergency(
        &self,
        license: &str,
    ) -> Result<v2::StartEmergencyReply, CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            let request = v2::StartEmergencyRequest { license: license.into() };
            service(connection).start_emergency(request).await
        })
        .await
    }

    /// Assigns a user to a named-user license. Repeating it is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn add_named_user(&self, license: &str, user: &str) -> Result<(), CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            let request = v2::NamedUserRequest { license: license.into(), user: user.into() };
            service(connection).add_named_user(request).await
        })
        .await
        .map(drop)
    }

    /// Removes a named user and that user's devices. Repeating it is harmless.
    ///
    /// # Errors
    /// Refused, not done, or not known.
    pub async fn remove_named_user(&self, license: &str, user: &str) -> Result<(), CallError> {
        self.ask_over(self.core.patiently(), |connection| async move {
            let request = v2::NamedUserRequest { license: license.into(), user: user.into() };
            service(connection).remove_named_user(request).await
        })
        .await
        .map(drop)
    }

    /// All named users of a license, by name.
    ///
    /// # Errors
    /// No answer before the retry deadline, no such license, or not allowed.
    pub async fn list_named_users(&self, license: &str) -> Result<Vec<v2::NamedUser>, CallError> {
        let (mut users, mut cursor) = (Vec::new(), String::new());
        loop {
            let request = &v2::ListNamedUsersRequest { license: license.into(), cursor };
            let ask = |connection| async move {
                service(connection).list_named_users(request.clone()).await
            };
            let page = self.ask_over(self.core.patiently(), ask).await?;
            users.extend(page.users);
            if page.next.is_empty() {
                return Ok(users);
            }
            cursor = page.next;
        }
    }

    fn in_account(&self, request: &v2::ListSeatsRequest) -> v2::ListSeatsRequest {
        let mut request = request.clone();
        if request.account.is_empty() {
            request.account.clone_from(&self.account);
        }
        request
    }
}

fn service(connection: Connection) -> EntitlementsClient<Connection> {
    EntitlementsClient::with_origin(connection, origin()).max_decoding_message_size(REPLY_BYTES_MAX)
}
