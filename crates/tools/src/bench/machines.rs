//! The joined machines of `trine bench --machines`.

use common::failure::Failure;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use sha2::{Digest, Sha256};
use wire::v2::{AddJoinCodeRequest, JoinRequest};

use super::spawned::Spawned;

const AT_ONCE: usize = 32;

/// Returns one token for each connection, spread evenly over the machines.
pub(super) async fn join(
    spawned: &Spawned,
    count: u32,
    connections: u32,
) -> Result<Vec<String>, Failure> {
    let connection = spawned.cluster.operate().await?;
    let (operator, failed) = (connection.operator(), |error| connection.failed(&error));
    let terms = AddJoinCodeRequest {
        name: "bench".into(),
        lifetime_ms: 3_600_000,
        uses: count,
        ..Default::default()
    };
    let (code, _) = operator.add_join_code(Vec::new(), terms).await.map_err(failed)?;
    let (seed, count) = (connection.client.mint(), u64::from(count));
    let token = |number: u64| format!("{}{seed}{number:032x}", wire::JOINED_PREFIX);
    let join = async |number| {
        let (secret, token_digest) = (code.secret.to_vec(), Sha256::digest(token(number)).to_vec());
        let machine = format!("pc-{number}");
        operator
            .join(JoinRequest { secret, token_digest, machine, ..JoinRequest::default() })
            .await
            .map(drop)
    };
    stream::iter(0..count).map(Ok).try_for_each_concurrent(AT_ONCE, join).await.map_err(failed)?;
    Ok((0..connections.into()).map(|it: u64| token(it * count / u64::from(connections))).collect())
}
