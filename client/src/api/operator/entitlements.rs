//! The calls of `trine.v2.Entitlements`.

use wire::v2::{self, entitlements_client::EntitlementsClient};

use super::{Operator, REPLY_BYTES_MAX};
use crate::transport::connection::{Connection, origin};
use crate::types::error::CallError;

impl Operator {
    /// Returns one page of live leases.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_holders(
        &self,
        request: &v2::ListSeatsRequest,
    ) -> Result<v2::ListHoldersReply, CallError> {
        call!(self, service.list_holders(self.in_account(request)))
    }

    /// Returns one page of queued requests.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_waiters(
        &self,
        request: &v2::ListSeatsRequest,
    ) -> Result<v2::ListWaitersReply, CallError> {
        call!(self, service.list_waiters(self.in_account(request)))
    }

    /// Lists the current terms of every license, and how much of each is used.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_terms(&self) -> Result<v2::ListTermsReply, CallError> {
        let request = |page| v2::ListTermsRequest { page: Some(page), short_only: false };
        self.pages(|page| async move { call!(self, service.list_terms(request(page))) }).await
    }

    /// Lists the licenses that lacked units in the last minute. Needs feature level 5.
    #[doc(hidden)]
    pub async fn list_shortages(&self) -> Result<Vec<v2::LicenseTerms>, CallError> {
        let request = v2::ListTermsRequest { page: None, short_only: true };
        Ok(call!(self, service.list_terms(request))?.licenses)
    }

    /// Starts emergency mode for a license (FIRM:PRODUCT:TMR). Does nothing while it is on.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn start_emergency(
        &self,
        license: &str,
    ) -> Result<v2::StartEmergencyReply, CallError> {
        call!(self, service.start_emergency(v2::StartEmergencyRequest { license: license.into() }))
    }

    /// Assigns a user to a named-user license. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn add_named_user(&self, license: &str, user: &str) -> Result<(), CallError> {
        let request = v2::NamedUserRequest { license: license.into(), user: user.into() };
        call!(self, service.add_named_user(request)).map(drop)
    }

    /// Removes a named user and that user's devices. The call is idempotent.
    ///
    /// # Errors
    /// The call was refused or not carried out, or its outcome is unknown.
    pub async fn remove_named_user(&self, license: &str, user: &str) -> Result<(), CallError> {
        let request = v2::NamedUserRequest { license: license.into(), user: user.into() };
        call!(self, service.remove_named_user(request)).map(drop)
    }

    /// Lists all named users of a license, sorted by name.
    ///
    /// # Errors
    /// There is no such license, no answer arrived in time, or the caller is not authorized.
    pub async fn list_named_users(&self, license: &str) -> Result<Vec<v2::NamedUser>, CallError> {
        let (mut users, mut cursor) = (Vec::new(), String::new());
        loop {
            let request = v2::ListNamedUsersRequest { license: license.into(), cursor };
            let page = call!(self, service.list_named_users(request))?;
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
