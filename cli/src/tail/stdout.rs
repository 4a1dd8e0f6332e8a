//! The file behind the standard output. Only Unix gives access to it.

use std::fs::File;
use std::future::pending;
use std::io;

/// Makes the output durable if it is a regular file.
pub(super) fn sync() -> io::Result<()> {
    match file()? {
        Some(file) if file.metadata()?.is_file() => file.sync_data(),
        _ => Ok(()),
    }
}

/// Whether the output is a pipe with bytes that its reader has not taken.
#[cfg(target_os = "linux")]
pub(super) fn has_unread() -> io::Result<bool> {
    use std::os::unix::fs::FileTypeExt as _;

    match file()? {
        Some(file) if file.metadata()?.file_type().is_fifo() => {
            Ok(rustix::io::ioctl_fionread(&file)? > 0)
        }
        _ => Ok(false),
    }
}

/// Only Linux is known to tell the writer of a pipe how much is unread.
#[cfg(not(target_os = "linux"))]
pub(super) fn has_unread() -> io::Result<bool> {
    Ok(false)
}

#[cfg(unix)]
fn file() -> io::Result<Option<File>> {
    use std::os::fd::AsFd as _;

    Ok(Some(io::stdout().as_fd().try_clone_to_owned()?.into()))
}

/// Waits until the reader of a pipe or a socket has left. A write would notice that only at the next change.
#[cfg(unix)]
pub(super) async fn closed() {
    use std::os::unix::fs::FileTypeExt as _;

    use tokio::io::Interest;
    use tokio::net::unix::pipe::Sender;

    let has_reader = |file: &File| {
        let kind = file.metadata().map(|it| it.file_type());
        kind.is_ok_and(|it| it.is_fifo() || it.is_socket())
    };
    // This only polls, so the output may stay in blocking mode.
    if let Some(file) = file().ok().flatten().filter(has_reader)
        && let Ok(output) = Sender::from_file_unchecked(file)
    {
        while let Ok(ready) = output.ready(Interest::WRITABLE).await {
            if ready.is_write_closed() {
                return;
            }
            // Makes the next call wait for a new event.
            let _cleared = output.try_io(|| Err::<(), _>(io::ErrorKind::WouldBlock.into()));
        }
    }
    pending::<()>().await;
}

#[cfg(not(unix))]
pub(super) async fn closed() {
    pending::<()>().await;
}

/// Whether the output is `/dev/null`. Rust's runtime puts that in the place of a closed output.
#[cfg(unix)]
pub(super) fn is_discarded() -> bool {
    use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

    let device = |file: File| {
        let found = file.metadata().ok()?;
        found.file_type().is_char_device().then(|| found.rdev())
    };
    let output = file().ok().flatten().and_then(device);
    output.is_some() && output == File::open("/dev/null").ok().and_then(device)
}

/// Whether the output ends inside a line. `None` if it cannot be read back, like a pipe.
#[cfg(unix)]
pub(super) fn is_torn() -> Option<bool> {
    use std::os::unix::fs::FileExt as _;

    let found = file()
        .ok()??
        .metadata()
        .ok()
        .filter(std::fs::Metadata::is_file)?;
    let Some(last) = found.len().checked_sub(1) else {
        return Some(false);
    };
    // The shell has opened it only for writing.
    let (reader, mut byte) = (File::open("/dev/stdout").ok()?, [0]);
    reader.read_exact_at(&mut byte, last).ok()?;
    Some(byte != *b"\n")
}

#[cfg(not(unix))]
fn file() -> io::Result<Option<File>> {
    Ok(None)
}

#[cfg(not(unix))]
pub(super) fn is_discarded() -> bool {
    false
}

#[cfg(not(unix))]
pub(super) fn is_torn() -> Option<bool> {
    None
}
