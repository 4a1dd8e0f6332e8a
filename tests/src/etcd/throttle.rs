//! A relay that slows down a server's responses, while requests pass freely.

use std::io;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinSet;

/// A relay to one server. Dropping it closes its connections.
#[derive(Debug)]
pub struct Throttle {
    address: String,
    _relaying: JoinSet<()>,
}

impl Throttle {
    /// Starts a relay that awaits `delay` with the length of each piece of a response.
    ///
    /// # Panics
    /// If `server` is no IP address with a port.
    pub async fn to<F: Future<Output = ()> + Send + 'static>(
        server: &str,
        delay: fn(usize) -> F,
    ) -> Self {
        let server = server.parse().expect("an address");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let mut relaying = JoinSet::new();
        relaying.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(relay(client, server, delay));
            }
        });
        Self {
            address,
            _relaying: relaying,
        }
    }

    /// The address for clients.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }
}

async fn relay<F: Future<Output = ()>>(
    mut client: TcpStream,
    server: SocketAddr,
    delay: fn(usize) -> F,
) -> io::Result<()> {
    let socket = TcpSocket::new_v4()?;
    // Linux's default. It would grow in a test that is slow only by a paused clock.
    socket.set_recv_buffer_size(64 * 1024)?;
    let mut server = socket.connect(server).await?;
    let ((mut requests, mut to_client), (mut responses, mut to_server)) =
        (client.split(), server.split());
    let respond = async {
        let mut piece = [0; 4_000];
        while let length @ 1.. = responses.read(&mut piece).await? {
            to_client.write_all(&piece[..length]).await?;
            delay(length).await;
        }
        Ok(())
    };
    tokio::select! {
        ended = copy(&mut requests, &mut to_server) => ended.map(drop),
        ended = respond => ended,
    }
}
