//! Converts seat calls between `trine.v1` and `trine.v2`. Going to v1 drops what it cannot carry.

use crate::v1::session_reply::Answer as OldAnswer;
use crate::v1::session_request::Call as OldCall;
use crate::v2::session_reply::Answer;
use crate::v2::session_request::Call;
use crate::{v1, v2};

impl From<v1::AcquireRequest> for v2::AcquireRequest {
    fn from(request: v1::AcquireRequest) -> Self {
        Self { request: Some(request), ..Self::default() }
    }
}

impl From<v1::RenewRequest> for v2::RenewRequest {
    fn from(request: v1::RenewRequest) -> Self {
        Self { request: Some(request), ..Self::default() }
    }
}

impl From<v1::AcquireReply> for v2::AcquireReply {
    fn from(reply: v1::AcquireReply) -> Self {
        Self { reply: Some(reply), ..Self::default() }
    }
}

impl From<v1::RenewReply> for v2::RenewReply {
    fn from(reply: v1::RenewReply) -> Self {
        Self { reply: Some(reply), ..Self::default() }
    }
}

impl From<v1::SessionRequest> for v2::SessionRequest {
    fn from(v1::SessionRequest { number, call }: v1::SessionRequest) -> Self {
        let call = call.map(|call| match call {
            OldCall::Clock(call) => Call::Clock(call),
            OldCall::Acquire(call) => Call::Acquire(call.into()),
            OldCall::Renew(call) => Call::Renew(call.into()),
            OldCall::Release(call) => Call::Release(call),
            OldCall::Cancel(call) => Call::Cancel(call),
        });
        Self { number, call }
    }
}

impl From<v2::SessionReply> for v1::SessionReply {
    fn from(v2::SessionReply { number, answer }: v2::SessionReply) -> Self {
        let answer = answer.and_then(|answer| match answer {
            Answer::Clock(reply) => Some(OldAnswer::Clock(reply)),
            Answer::Acquire(reply) => reply.reply.map(OldAnswer::Acquire),
            Answer::Renew(reply) => reply.reply.map(OldAnswer::Renew),
            Answer::Release(reply) => Some(OldAnswer::Release(reply)),
            Answer::Cancel(reply) => Some(OldAnswer::Cancel(reply)),
            Answer::Failure(failure) => Some(OldAnswer::Failure(failure)),
            Answer::Consume(_) => None,
        });
        Self { number, answer }
    }
}

impl From<tonic::Status> for Answer {
    fn from(status: tonic::Status) -> Self {
        Self::Failure(v1::SessionFailure {
            code: status.code().into(),
            message: status.message().to_owned(),
            details: status.details().to_vec(),
        })
    }
}
