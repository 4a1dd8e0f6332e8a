//! Takes connections from a listener.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::time::Duration;

use flume::Sender;
use tokio::task::JoinSet;
use tracing::field;

use super::handshake::Handshake;
use super::incoming::Incoming;
use super::stream::Connection;
use crate::net::log_pause::LogPause;

/// How long the server waits before it accepts again, when it has no descriptor or memory for a
/// connection. Both come back when other connections end.
const PAUSE: Duration = Duration::from_millis(50);

/// Accepts connections and hands over those whose clients have begun to speak HTTP.
///
/// Never returns. If the future is dropped, the listener and the connections that are not handed over
/// yet are closed.
pub(crate) async fn accept(
    mut incoming: Incoming,
    handshake: Handshake,
    ready: Sender<Connection>,
) -> Infallible {
    // Each handshake has a task of its own, so that a silent client delays no other.
    let mut handshakes = JoinSet::new();
    let (mut refused_pause, mut error_pause) = (LogPause::default(), LogPause::default());
    loop {
        let next = poll_fn(|cx| incoming.poll_accept(cx));
        let accepted = tokio::select! {
            accepted = next => accepted,
            Some(ended) = handshakes.join_next() => {
                if let Ok(Err((peer, reason))) = ended && refused_pause.is_over() {
                    tracing::warn!(peer, %reason, "a client was refused");
                }
                continue;
            }
        };
        match accepted {
            Ok((stream, peer)) => {
                let (handshake, ready) = (handshake.clone(), ready.clone());
                handshakes.spawn(async move {
                    let address = peer.remote_addr.map(field::display);
                    match handshake.run(stream, peer).await {
                        Ok(connection) => drop(ready.send_async(connection).await),
                        Err(error) if error.kind() == ErrorKind::InvalidData => {
                            return Err((address, error));
                        }
                        // It left, or was silent: load balancers probe a server so.
                        Err(_) => {}
                    }
                    Ok(())
                });
            }
            // The client gave up before its connection was accepted.
            Err(error) if error.kind() == ErrorKind::ConnectionAborted => {}
            Err(error) => {
                if error_pause.is_over() {
                    tracing::warn!(%error, "a connection was not accepted");
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
