//! Collects proofs of format 2: one round trip for a batch of claims on any licenses.

use std::sync::atomic::Ordering;

use futures_util::future::join;
use ledger::view::MemberView;
use license::key::Signature;
use license::proof::paired::{self, Claims, Delegation, Signer};
use tonic::{Request, Status};
use wire::peer_v2::VouchRequest;
use wire::peer_v2::witness_server::Witness as _;

use super::pair::call;
use super::{NotProved, PAIR_MAX, Pending, Prover};
use crate::licensing::shares::{decode, encode};

/// One node's signatures of the claims that it was asked about.
type Vouched = Result<Vec<Option<Signer>>, NotProved>;

impl Prover {
    /// Asks two nodes, and then the third about the claims that only one of them signed.
    pub(super) async fn prove_paired(&self, batch: &[Pending]) -> Vec<Result<Vec<u8>, NotProved>> {
        let Some([one, other, third]) = self.members_in_order() else {
            return batch.iter().map(|_| Err(NotProved::not_live())).collect();
        };
        let all: Vec<_> = batch.iter().collect();
        let answers = join(self.ask_to_vouch(&one, &all), self.ask_to_vouch(&other, &all)).await;
        let mut signers: Vec<Vec<Signer>> = batch.iter().map(|_| Vec::new()).collect();
        let mut failure = None;
        for (member, answer) in [(one, answers.0), (other, answers.1)] {
            match answer {
                Ok(signed) => signers.iter_mut().zip(signed).for_each(|(all, it)| all.extend(it)),
                Err(why) => {
                    tracing::debug!(node = %member.node, %why, "a node did not confirm leases");
                    self.suspect.store(member.node.0, Ordering::Relaxed);
                    failure = Some(why);
                }
            }
        }
        let (lacking, pending): (Vec<_>, Vec<_>) =
            signers.iter_mut().zip(batch).filter(|(signers, _)| signers.len() == 1).unzip();
        // Waiting for a silent node would delay the proofs of all products.
        if !pending.is_empty() && third.live {
            match self.ask_to_vouch(&third, &pending).await {
                Ok(signed) => lacking.into_iter().zip(signed).for_each(|(all, it)| all.extend(it)),
                Err(why) => failure = failure.or(Some(why)),
            }
        }
        let proof = |(signers, pending): (Vec<Signer>, &Pending)| match signers.try_into() {
            Ok(pair) => Ok(paired::encode(&pending.opened.package, pending.claim.clone(), pair)),
            Err(_) => Err(failure.clone().unwrap_or_else(NotProved::not_counted)),
        };
        signers.into_iter().zip(batch).map(proof).collect()
    }

    /// This node first; one that is silent or failed last at the end.
    fn members_in_order(&self) -> Option<[MemberView; 3]> {
        let mut members = self.witness.view.look(ledger::Ledger::members);
        members.sort_by_cached_key(|it| (!it.live, self.rank(it.node)));
        members.try_into().ok()
    }

    async fn ask_to_vouch(&self, member: &MemberView, batch: &[&Pending]) -> Vouched {
        let claims: Vec<_> = batch.iter().map(|it| (it.opened.edition(), &it.claim)).collect();
        let request = VouchRequest {
            index: batch.iter().map(|pending| pending.index).max().unwrap_or(0),
            claims: encode(&claims).map_err(NotProved::Unavailable)?,
        };
        let began = tokio::time::Instant::now();
        let reply = tokio::time::timeout(PAIR_MAX, call!(self, member.node, vouch, request)).await;
        self.note_answer(member.node, began);
        let reply = reply.map_err(|_| NotProved::late())??;

        let invalid =
            || NotProved::Unavailable(format!("{} sent an invalid signature", member.node));
        let delegations: Vec<Option<Delegation>> =
            decode(&reply.delegations).map_err(|_| invalid())?;
        if reply.accepted.len() != batch.len() {
            return Err(invalid());
        }
        let accepted = || batch.iter().enumerate().filter(|(at, _)| reply.accepted[*at]);
        let mut signers: Vec<_> = batch.iter().map(|_| None).collect();
        let Some(claims) = Claims::new(accepted().map(|(_, it)| (&it.opened.hash, &it.claim)))
        else {
            return Ok(signers);
        };
        let signature = reply.signature.as_slice().try_into().map_err(|_| invalid())?;
        let signature = Signature::from_bytes(signature);
        let is_own = member.node == self.witness.shares.node();
        if !is_own && !claims.is_signed_by(member.container.key(), &signature) {
            return Err(invalid());
        }
        for (leaf, (at, pending)) in accepted().enumerate() {
            let delegation = delegations.get(leaf).copied().flatten();
            let position = pending.opened.position_of(&member.container, delegation.as_ref());
            signers[at] = position.map(|it| claims.signer(leaf, signature, it, delegation));
        }
        Ok(signers)
    }
}
