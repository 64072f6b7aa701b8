//! The Unix socket on which a long-running command serves its data directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use rustix::process::geteuid;
use tidegate_change::{Code, Error, Result};
use tidegate_cluster::metadata::replicated::DirectoryLock;
use tidegate_engine::config::RAFT_DIRECTORY;
use tokio::net::{UnixListener, UnixStream};

use crate::transport::listener::{PAUSE, pause};

/// Below the Raft directory. The Python package has the same names.
const PRIVATE_DIRECTORY: &str = "served";
const SOCKET: &str = "socket";
/// What `sun_path` holds on every platform.
const PATH_BYTES_MAX: usize = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The address of a data directory's socket. It is valid in this process, while the value exists.
#[derive(Clone, Debug)]
pub struct LocalSocket {
    path: String,
    _directory: Arc<File>,
}

impl LocalSocket {
    fn of(data: &Path) -> io::Result<Self> {
        let raft = data.join(RAFT_DIRECTORY);
        let directory = File::open(&raft)?;
        let path = raft.join(PRIVATE_DIRECTORY).join(SOCKET);
        let path = match path.to_str() {
            // A client splits its endpoints at commas, and takes `//` for the start of an authority.
            Some(path)
                if path.len() <= PATH_BYTES_MAX
                    && !path.contains(',')
                    && !path.starts_with("//") =>
            {
                path.to_owned()
            }
            _ => format!(
                "/proc/self/fd/{}/{PRIVATE_DIRECTORY}/{SOCKET}",
                directory.as_raw_fd()
            ),
        };
        Ok(Self {
            path,
            _directory: Arc::new(directory),
        })
    }

    /// The socket of a data directory, if a process of this user listens on it. In any other case, opening the
    /// directory succeeds or reports the reason.
    #[must_use]
    pub fn find(data: &Path) -> Option<Self> {
        let socket = Self::of(data).ok()?;
        let is_own = fs::symlink_metadata(&socket.path).ok()?.uid() == geteuid().as_raw();
        (is_own && std::os::unix::net::UnixStream::connect(&socket.path).is_ok()).then_some(socket)
    }

    /// Blocks until the directory is served or unlocked. Its holder may still be starting.
    #[must_use]
    pub fn wait(data: &Path) -> Option<Self> {
        let is_held = || {
            DirectoryLock::acquire(&data.join(RAFT_DIRECTORY), false)
                .is_err_and(|error| error.code() == Code::DirectoryHeld)
        };
        loop {
            match Self::find(data) {
                None if is_held() => std::thread::sleep(POLL_INTERVAL),
                found => return found,
            }
        }
    }

    /// The endpoint for a client.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("unix:{}", self.path)
    }
}

/// The socket's directory, which only this user can enter. It is deleted with this value.
#[derive(Debug)]
pub(super) struct PrivateDirectory {
    data: PathBuf,
    pub(super) path: PathBuf,
}

impl PrivateDirectory {
    /// Replaces what a killed process left. The caller holds the data directory's lock.
    pub(super) fn create(data: &Path) -> Result<Self> {
        let path = data.join(RAFT_DIRECTORY).join(PRIVATE_DIRECTORY);
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
            _ => DirBuilder::new().mode(0o700).create(&path),
        }
        .map_err(|e| Error::io(path.display(), e))?;
        Ok(Self {
            data: data.to_owned(),
            path,
        })
    }

    pub(super) fn endpoint(&self) -> String {
        format!("unix:{}", self.path.join(SOCKET).display())
    }

    /// The connections of this user. The peer is checked too, because some file systems ignore modes.
    pub(super) fn listen(&self) -> io::Result<BoxStream<'static, UnixStream>> {
        let socket = LocalSocket::of(&self.data)?;
        let listener = UnixListener::bind(&socket.path)?;
        let accept = |listener: UnixListener| async move {
            loop {
                let accepted = listener.accept().await;
                match accepted.and_then(|(stream, _)| Ok((stream.peer_cred()?.uid(), stream))) {
                    Ok((user, stream)) if user == geteuid().as_raw() => {
                        return Some((stream, listener));
                    }
                    Ok((user, _)) => tracing::warn!(user, "rejected a connection of another user"),
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept a connection");
                        pause(PAUSE).await;
                    }
                }
            }
        };
        Ok(futures::stream::unfold(listener, accept).boxed())
    }
}

impl Drop for PrivateDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, "failed to delete the data directory's socket");
        }
    }
}
