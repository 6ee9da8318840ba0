//! The calls of `trine.v2.Joining`.

use sha2::{Digest, Sha256};
use wire::v2::{self, joining_client::JoiningClient};

use super::Operator;
use crate::api::join::Code;
use crate::transport::connection::{Connection, origin};
use crate::transport::paging::REPLY_BYTES_MAX;
use crate::types::endpoints::Endpoint;
use crate::types::error::CallError;

#[doc(hidden)]
impl Operator {
    pub(crate) async fn authorities(
        &self,
        subject: &str,
        nonce: &[u8],
    ) -> Result<v2::Authorities, CallError> {
        let request =
            v2::GetAuthoritiesRequest { subject: subject.to_owned(), nonce: nonce.to_vec() };
        call!(self, service.get_authorities(request))
    }

    /// Redeems a join code. The call needs no credential.
    pub async fn join(&self, request: v2::JoinRequest) -> Result<v2::JoinReply, CallError> {
        call!(self, service.join(request))
    }

    /// Generates and registers a join code for these servers. The `digest` of `terms` is ignored.
    pub async fn add_join_code(
        &self,
        hosts: Vec<Endpoint>,
        terms: v2::AddJoinCodeRequest,
    ) -> Result<(Code, v2::JoinCode), CallError> {
        let cas = self.authorities("", &[]).await?.certificates;
        let code = Code::new(hosts, self.rpc.context.mint().0.to_be_bytes(), &cas);
        let digest = Sha256::digest(code.secret).to_vec();
        Ok((code, call!(self, service.add_join_code(v2::AddJoinCodeRequest { digest, ..terms }))?))
    }

    /// Lists the join codes that can still be used.
    pub async fn join_codes(&self) -> Result<Vec<v2::JoinCode>, CallError> {
        Ok(call!(self, service.list_join_codes(v2::ListJoinCodesRequest {}))?.codes)
    }

    /// Invalidates all join codes with this name.
    pub async fn end_join_codes(&self, name: &str) -> Result<(), CallError> {
        call!(self, service.end_join_codes(v2::EndJoinCodesRequest { name: name.to_owned() }))
            .map(drop)
    }

    /// Lists the joined machines with `search` in their subject, name or user, sorted by name.
    pub async fn machines(&self, search: &str) -> Result<Vec<v2::Machine>, CallError> {
        let (mut machines, mut after) = (Vec::new(), String::new());
        loop {
            let page = call!(
                self,
                service.list_machines(v2::ListMachinesRequest { search: search.to_owned(), after })
            )?;
            machines.extend(page.machines);
            if page.next.is_empty() {
                machines
                    .sort_by_cached_key(|it: &v2::Machine| (it.name.to_lowercase(), it.joined_ms));
                return Ok(machines);
            }
            after = page.next;
        }
    }

    /// Removes the joined machines with these subjects, which invalidates their credentials.
    pub async fn remove_machines(&self, subjects: &[String]) -> Result<(), CallError> {
        for some in subjects.chunks(100) {
            call!(
                self,
                service.remove_machines(v2::RemoveMachinesRequest { subjects: some.to_vec() })
            )?;
        }
        Ok(())
    }

    /// Lets the removed machines with these ids join again.
    pub async fn allow_machines(&self, ids: &[String]) -> Result<(), CallError> {
        for some in ids.chunks(100) {
            call!(self, service.allow_machines(v2::AllowMachinesRequest { ids: some.to_vec() }))?;
        }
        Ok(())
    }

    /// Returns the open subnets, refused joins, cloned machines and all removed machines.
    pub async fn admission(&self) -> Result<v2::Admission, CallError> {
        let (mut removed, mut after) = (Vec::new(), String::new());
        loop {
            let mut page = call!(self, service.get_admission(v2::GetAdmissionRequest { after }))?;
            removed.append(&mut page.removed);
            if page.next.is_empty() {
                return Ok(v2::Admission { removed, ..page });
            }
            after = page.next;
        }
    }
}

fn service(connection: Connection) -> JoiningClient<Connection> {
    JoiningClient::with_origin(connection, origin()).max_decoding_message_size(REPLY_BYTES_MAX)
}
