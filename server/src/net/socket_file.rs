//! The file of a unix socket, from its creation to its removal.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use tokio::net::{UnixSocket, UnixStream};

/// The permissions of the file: only the server's own user can connect.
const MODE: u32 = 0o600;

/// The file of a socket that this process has bound. Removed on drop, which must come before the socket's:
/// as long as that is open, no other file gets the same number.
#[derive(Debug)]
pub(crate) struct SocketFile {
    path: PathBuf,
    /// The file system and the number of the file: another server may replace it.
    id: (u64, u64),
}

impl SocketFile {
    /// Binds a socket, and replaces the file of one on which no server listens any more.
    pub(crate) async fn bind(path: &Path) -> io::Result<(Self, UnixSocket)> {
        remove_stale(path).await?;
        let socket = UnixSocket::new_stream()?;
        socket.bind(path)?;
        let file = Self {
            path: path.to_owned(),
            id: id(path)?,
        };
        // Nobody can connect before the server listens.
        fs::set_permissions(path, Permissions::from_mode(MODE))?;
        Ok((file, socket))
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if id(&self.path).is_ok_and(|id| id == self.id) {
            drop(fs::remove_file(&self.path));
        }
    }
}

fn id(path: &Path) -> io::Result<(u64, u64)> {
    let file = fs::symlink_metadata(path)?;
    Ok((file.dev(), file.ino()))
}

async fn remove_stale(path: &Path) -> io::Result<()> {
    let file = match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        file => file?,
    };
    if !file.file_type().is_socket() {
        return Err(io::Error::other(
            "there is a file that is no socket: choose another path",
        ));
    }
    match UnixStream::connect(path).await {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Ok(_) => Err(io::Error::new(
            ErrorKind::AddrInUse,
            "a server listens there",
        )),
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(io::Error::new(
            ErrorKind::AddrInUse,
            "a busy server listens there",
        )),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_socket_that_nobody_uses_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        // As a killed server leaves it.
        drop(std::os::unix::net::UnixListener::bind(&path).unwrap());
        let (file, socket) = SocketFile::bind(&path).await.unwrap();
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let _listener = socket.listen(1).unwrap();
        let refused = SocketFile::bind(&path).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::AddrInUse);

        fs::remove_file(&path).unwrap();
        let (next, _socket) = SocketFile::bind(&path).await.unwrap();
        drop(file);
        assert!(path.exists(), "it belongs to the next server");
        drop(next);
        assert!(!path.exists());

        fs::write(&path, "text").unwrap();
        let refused = SocketFile::bind(&path).await.unwrap_err();
        assert!(refused.to_string().contains("no socket"), "{refused}");
        assert_eq!(fs::read(&path).unwrap(), b"text");
    }
}
