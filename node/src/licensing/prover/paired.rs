//! Collects proofs of format 2: one round trip for a batch of claims on any licenses.

use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ledger::view::MemberView;
use license::key::Signature;
use license::proof::paired::{AnyClaim, Claims, Delegation, Signer};
use tokio::time::{Instant, timeout};
use tonic::{Request, Status};
use wire::peer_v2::VouchRequest;
use wire::peer_v2::witness_server::Witness as _;

use super::pair::call;
use super::{HEDGE_AFTER, NotProved, PAIR_MAX, Pending, Prover};
use crate::licensing::shares::{decode, encode};

/// One node's signatures of the claims that it was asked about.
type Signatures = Result<Vec<Option<Signer>>, NotProved>;

impl Prover {
    /// Asks two nodes, and the third about the claims that one of them refuses or is late for.
    pub(super) async fn prove_paired(&self, batch: &[Pending]) -> Vec<Result<Vec<u8>, NotProved>> {
        let Some([one, other, third]) = self.members_in_order() else {
            return batch.iter().map(|_| Err(NotProved::not_live())).collect();
        };
        let mut unanswered = vec![one.node, other.node];
        let ask = |member: MemberView, claims: Vec<usize>| async move {
            let pending: Vec<_> = claims.iter().map(|at| &batch[*at]).collect();
            (member.node, claims, self.request_signatures(&member, &pending).await)
        };
        let mut running: FuturesUnordered<_> =
            [one, other].into_iter().map(|it| ask(it, (0..batch.len()).collect())).collect();
        // Waiting for a silent node would delay the proofs of all products.
        let mut third = third.live.then_some(third);
        let mut signers: Vec<Vec<Signer>> = batch.iter().map(|_| Vec::new()).collect();
        let (began, mut failure) = (Instant::now(), None);
        loop {
            let possible = running.len() + usize::from(third.is_some());
            let is_open = |at: &usize| signers[*at].len() < 2 && signers[*at].len() + possible >= 2;
            let open: Vec<_> = (0..batch.len()).filter(is_open).collect();
            if open.is_empty() {
                break;
            }
            // The delay counts from the first answer: the third node can replace only one.
            let answer = if running.len() == 1 && third.is_some() {
                timeout(HEDGE_AFTER, running.next()).await.unwrap_or_default()
            } else {
                running.next().await
            };
            let Some((node, claims, answer)) = answer else {
                running.extend(third.take().map(|third| ask(third, open)));
                continue;
            };
            unanswered.retain(|it| *it != node);
            match answer {
                Ok(signed) => {
                    for (at, signer) in claims.into_iter().zip(signed) {
                        signers[at].extend(signer);
                        signers[at].truncate(2);
                    }
                }
                Err(why) => {
                    tracing::debug!(%node, %why, "a node did not confirm leases");
                    self.suspect.store(node.0, Ordering::Relaxed);
                    failure.get_or_insert(why);
                }
            }
        }
        for node in unanswered {
            self.note_answer(node, began);
        }
        let proof = |(signers, pending): (Vec<Signer>, &Pending)| match signers.try_into() {
            Ok(pair) => Ok(pending.claim.encode(&pending.opened.package, pair)),
            Err(_) => Err(failure.clone().unwrap_or_else(|| match pending.claim {
                AnyClaim::Lease(_) => NotProved::not_counted(),
                AnyClaim::Units(_) => {
                    NotProved::Unavailable("its license has changed, or lacks shares".to_owned())
                }
            })),
        };
        signers.into_iter().zip(batch).map(proof).collect()
    }

    /// Returns the members in the order in which to ask them. This node comes first, and a node
    /// that is not live or that failed recently comes last.
    fn members_in_order(&self) -> Option<[MemberView; 3]> {
        let mut members = self.witness.view.look(ledger::Ledger::members);
        members.sort_by_cached_key(|it| (!it.live, self.rank(it.node)));
        members.try_into().ok()
    }

    async fn request_signatures(&self, member: &MemberView, batch: &[&Pending]) -> Signatures {
        let (request, is_mixed) = vouch_request(batch).map_err(NotProved::Unavailable)?;
        let began = Instant::now();
        let reply = if is_mixed {
            timeout(PAIR_MAX, call!(self, member.node, vouch_mixed, request)).await
        } else {
            timeout(PAIR_MAX, call!(self, member.node, vouch, request)).await
        };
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

/// Builds the request, and returns whether it is one for `VouchMixed`. A batch of only leases is
/// one for `Vouch`.
fn vouch_request(batch: &[&Pending]) -> Result<(VouchRequest, bool), String> {
    let index = batch.iter().map(|pending| pending.index).max().unwrap_or(0);
    let leases: Option<Vec<_>> =
        batch.iter().map(|it| Some((it.opened.revision_id(), it.claim.lease()?))).collect();
    Ok(match leases {
        Some(leases) => (VouchRequest { index, claims: encode(&leases)? }, false),
        None => {
            let all: Vec<_> = batch.iter().map(|it| (it.opened.revision_id(), &it.claim)).collect();
            (VouchRequest { index, claims: encode(&all)? }, true)
        }
    })
}
