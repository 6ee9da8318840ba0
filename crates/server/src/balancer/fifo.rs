//! keepalived's notify FIFO. keepalived removes a FIFO that it made itself when it stops, and
//! makes another when it starts.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::stat::{Mode, fstat};
use tokio::io::{AsyncRead, copy, duplex};
use tokio::net::unix::pipe::{OpenOptions, Receiver};
use tokio::time::sleep;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Everything that is written to the FIFO at `path`, whichever one is there.
pub(super) fn follow(path: PathBuf) -> io::Result<impl AsyncRead + Send + Unpin> {
    let mut fifo = open(&path)?;
    let (notices, mut relay) = duplex(4_096);
    tokio::spawn(async move {
        loop {
            let inode = fstat(&fifo).map(|opened| opened.st_ino).ok();
            tokio::select! {
                _ = copy(&mut fifo, &mut relay) => return,
                next = successor(&path, inode) => fifo = next,
            }
            tracing::info!(path = %path.display(), "reopened keepalived's notify FIFO");
        }
    });
    Ok(notices)
}

async fn successor(path: &Path, inode: Option<u64>) -> Receiver {
    loop {
        sleep(CHECK_INTERVAL).await;
        if std::fs::metadata(path).map(|found| found.ino()).ok() != inode
            && let Ok(next) = open(path)
        {
            return next;
        }
    }
}

fn open(path: &Path) -> io::Result<Receiver> {
    match nix::unistd::mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR) {
        Ok(()) | Err(nix::errno::Errno::EEXIST) => {}
        Err(error) => return Err(error.into()),
    }
    // Opened for writing too, so that it does not end when keepalived closes it.
    OpenOptions::new().read_write(true).open_receiver(path)
}
