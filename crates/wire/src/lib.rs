//! The protocol: the `.proto` files and the code generated from them, and the seat request.
#![forbid(unsafe_code)]

mod codec;
mod erased;
pub mod seats;

/// What applications and operators speak: `trine.v1`.
pub mod v1 {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    tonic::include_proto!("trine.v1");
}

/// The newer calls of applications and operators: `trine.v2`. These messages gain fields, so build
/// them with `..Default::default()` and match them with `..`.
pub mod v2 {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    tonic::include_proto!("trine.v2");
}

// `trine-client` exposes this type, and these methods are not part of its API.
#[doc(hidden)]
impl v2::Product {
    /// When it next loses seats. If it has expired, when it ends.
    pub fn next_end_ms(&self) -> Option<i64> {
        self.next_loss.map_or(self.ends_ms, |loss| loss.at_ms)
    }

    /// The seats that end then, such as `2 seats`, unless all do.
    pub fn ending_seats(&self) -> Option<String> {
        Some(match self.next_loss.filter(|loss| loss.partial)?.seats {
            Some(1) => "1 seat".to_owned(),
            Some(seats) => format!("{seats} seats"),
            None => "unlimited seats".to_owned(),
        })
    }
}

/// What nodes speak with one another: `trine.peer.v1`.
pub mod peer {
    #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
    tonic::include_proto!("trine.peer.v1");
}

pub use self::peers::v2 as peer_v2;

/// The generated code finds `trine.peer.v1` beside its own module.
mod peers {
    use crate::peer as v1;

    /// The newer calls between nodes: `trine.peer.v2`.
    pub mod v2 {
        #![allow(missing_docs, unreachable_pub, clippy::all, reason = "generated")]
        tonic::include_proto!("trine.peer.v2");
    }
}

/// What the stubs were generated from: a `google.protobuf.FileDescriptorSet`,
/// for whoever must know of every call there is.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

/// The domain of every `google.rpc.ErrorInfo` of Trine.
pub const ERROR_DOMAIN: &str = "trine";

/// The binary gRPC metadata that names the person behind an operator's call.
pub const PERSON_HEADER: &str = "trine-person-bin";

/// The gRPC metadata of a `Clock` reply: how many milliseconds longer than usual other calls may
/// take, because the disks are slow. Absent if they are not.
pub const DELAY_HEADER: &str = "trine-delay-ms";

/// The gRPC metadata that selects one of an agent's servers.
pub const SERVER_HEADER: &str = "trine-server";

/// The gRPC metadata that names a client's marker, an abstract socket. When that ends, an agent
/// releases the client's leases.
pub const HOLDER_HEADER: &str = "trine-holder";

/// The response metadata of `Clock` and `Session` that has the cluster's id, a space and its feature
/// level. Callers hash their machine's traits with that id.
pub const CLUSTER_HEADER: &str = "trine-cluster";

/// How long a node may delay a renewal that is marked as `background`.
pub const BACKGROUND_DELAY_MAX: std::time::Duration = std::time::Duration::from_millis(500);

/// Begins the bearer token of a joined machine.
pub const JOINED_PREFIX: &str = "trine_joined_";

/// Begins what a caller without a credential sends in place of a bearer token. The rest names its
/// machine.
pub const ANONYMOUS_PREFIX: &str = "trine_anonymous_";

/// Default port of the client listener.
pub const CLIENT_PORT: u16 = 22450;

/// Default port of the peer listener.
pub const PEER_PORT: u16 = 22451;

/// Default port of the health, leader and metrics listener.
pub const HEALTH_PORT: u16 = 22452;
