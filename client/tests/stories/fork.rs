//! A seat covers the children that its process forks.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use nix::sys::wait::{WaitStatus, waitpid};
use nix::unistd::{ForkResult, fork};
use trine_client::testing::NO_QUORUM;
use trine_client::{Seat, Standing};

use super::support::{PRODUCT, client, cluster};

/// Tells the parent of each change that it sees.
fn follow(seat: Seat, mut parent: UnixStream) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        assert!(seat.standing().is_usable());
        parent.write_all(b"1").unwrap();
        assert!(matches!(seat.must_stop().await, Standing::Overdue { .. }));
        parent.write_all(b"2").unwrap();
        seat.until_usable().await.unwrap();
        parent.write_all(b"3").unwrap();
        seat.lost().await;
        seat.release().await.unwrap();
    });
}

#[tokio::test]
#[expect(unsafe_code, reason = "the test needs a fork")]
async fn a_child_sees_a_pause_its_end_and_the_release() {
    let cluster = cluster(1, 1).await;
    let client = client(&cluster).await;
    let seat = client.acquire(PRODUCT).ttl(Duration::from_secs(3)).send().await.unwrap();
    let (mut child, parent) = UnixStream::pair().unwrap();
    // SAFETY: the C library makes its allocator and threads usable in the child.
    let ForkResult::Parent { child: pid } = unsafe { fork() }.unwrap() else {
        let has_failed = std::thread::spawn(|| follow(seat, parent)).join().is_err();
        // SAFETY: it has no preconditions.
        unsafe { nix::libc::_exit(has_failed.into()) }
    };
    drop(parent);
    for fault in [Some(NO_QUORUM), None, None] {
        let heard = move || child.read_exact(&mut [0]).map(|()| child);
        child = tokio::task::spawn_blocking(heard).await.unwrap().unwrap();
        cluster.everywhere(fault);
    }
    assert_eq!(cluster.seats_held(PRODUCT), 1);
    seat.release().await.unwrap();
    assert_eq!(waitpid(pid, None), Ok(WaitStatus::Exited(pid, 0)));
}
