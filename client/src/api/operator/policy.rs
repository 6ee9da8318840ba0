//! The calls of `trine.v2.SitePolicy`.

use wire::v2::{self, site_policy_client::SitePolicyClient};

use super::{Operator, REPLY_BYTES_MAX};
use crate::transport::connection::{Connection, origin};
use crate::types::error::CallError;

impl Operator {
    /// Returns the current site policy.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn get_policy(&self) -> Result<v2::GetPolicyReply, CallError> {
        call!(self, service.get_policy(v2::GetPolicyRequest {}))
    }

    /// Replaces the site policy with the TOML text `source`. LDAP groups keep their users. The call
    /// is idempotent.
    ///
    /// # Errors
    /// `POLICY_CHANGED` if the current revision is not `expected_revision`, or `INVALID` for a bad
    /// policy. The call may also fail without effect, or with an unknown outcome.
    pub async fn apply_policy(
        &self,
        source: &str,
        expected_revision: u64,
    ) -> Result<v2::ApplyPolicyReply, CallError> {
        self.apply_policy_with(source, expected_revision, &[]).await
    }

    /// Like [`apply_policy`](Self::apply_policy), and replaces the users of these LDAP groups.
    ///
    /// # Errors
    /// The same as for `apply_policy`.
    pub async fn apply_policy_with(
        &self,
        source: &str,
        expected_revision: u64,
        directory: &[v2::DirectoryGroup],
    ) -> Result<v2::ApplyPolicyReply, CallError> {
        let (source, directory) = (source.to_owned(), directory.to_vec());
        let request = v2::ApplyPolicyRequest { source, expected_revision, directory };
        call!(self, service.apply_policy(request))
    }

    /// Lists the reservations of a product, or of all products if `product` is empty.
    ///
    /// # Errors
    /// No answer arrived before the retry deadline, or the caller is not authorized.
    pub async fn list_reservations(
        &self,
        product: &str,
    ) -> Result<Vec<v2::Reservation>, CallError> {
        let request = v2::ListReservationsRequest { product: product.to_owned() };
        Ok(call!(self, service.list_reservations(request))?.reservations)
    }
}

fn service(connection: Connection) -> SitePolicyClient<Connection> {
    SitePolicyClient::with_origin(connection, origin()).max_decoding_message_size(REPLY_BYTES_MAX)
}
