//! The notification to a service manager, by the protocol of `sd_notify`.

use std::ffi::OsStr;
use std::sync::Once;
use std::{env, io};

use crate::terminal::say;

/// Reports that the command has started. Only the first call has an effect, and only under a service manager.
pub(crate) fn notify_ready() {
    static NOTIFIED: Once = Once::new();
    NOTIFIED.call_once(|| {
        if let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
            && let Err(error) = send(&socket, b"READY=1\n")
        {
            say(format_args!(
                "warning: cannot notify systemd at NOTIFY_SOCKET: {error}"
            ));
        }
    });
}

#[cfg(target_os = "linux")]
fn send(socket: &OsStr, message: &[u8]) -> io::Result<usize> {
    use std::os::linux::net::SocketAddrExt as _;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    let address = match socket.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address)
}

#[cfg(not(target_os = "linux"))]
fn send(_: &OsStr, _: &[u8]) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}
