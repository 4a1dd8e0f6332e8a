//! Takes connections from a listener.

use std::convert::Infallible;
use std::io::ErrorKind;

use flume::Sender;
use kvwatch::LogPause;
use kvwatch_http::admission::Admission;
use tokio::task::JoinSet;
use tracing::field;

use super::handshake::Handshake;
use super::incoming::Incoming;
use super::stream::Connection;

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
    let (mut admission, mut refused_pause) = (Admission::default(), LogPause::default());
    loop {
        let ((stream, peer), overflow) = tokio::select! {
            accepted = admission.accept(|cx| incoming.poll_accept(cx)) => accepted,
            Some(ended) = handshakes.join_next() => {
                if let Ok(Err((peer, reason))) = ended && refused_pause.is_over() {
                    tracing::warn!(peer, %reason, "a client was refused");
                }
                continue;
            }
        };
        let (handshake, ready) = (handshake.clone(), ready.clone());
        handshakes.spawn(async move {
            let address = peer.remote_addr.map(field::display);
            let connection = match overflow {
                Some(overflow) => handshake.screen(stream, peer, overflow).await,
                None => match handshake.run(stream, peer).await {
                    Err(error) if error.kind() == ErrorKind::InvalidData => {
                        return Err((address, error));
                    }
                    // Otherwise it left, or was silent, like the check of a load balancer.
                    begun => begun.ok(),
                },
            };
            if let Some(connection) = connection {
                drop(ready.send_async(connection).await);
            }
            Ok(())
        });
    }
}
