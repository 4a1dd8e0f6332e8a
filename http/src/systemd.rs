//! Notifications to the service manager, by the protocol of `sd_notify`.
//!
//! The crate `sd-notify` cannot reach the abstract sockets that container managers pass.

use std::ffi::OsStr;
use std::{env, io};

/// Sends a state such as `READY=1`. Has no effect if no service manager waits for the program.
pub fn notify(state: &str) {
    if let Some(socket) = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty())
        && let Err(error) = send(&socket, &format!("{state}\n"))
    {
        tracing::warn!(%error, "cannot notify systemd at NOTIFY_SOCKET");
    }
}

#[cfg(unix)]
fn send(socket: &OsStr, message: &str) -> io::Result<usize> {
    use std::os::unix::net::UnixDatagram;

    let sender = UnixDatagram::unbound()?;
    #[cfg(target_os = "linux")]
    if let Some(name) = socket.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt as _;

        let address = std::os::unix::net::SocketAddr::from_abstract_name(name)?;
        return sender.send_to_addr(message.as_bytes(), &address);
    }
    sender.send_to(message.as_bytes(), socket)
}

#[cfg(not(unix))]
fn send(_: &OsStr, _: &str) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}
