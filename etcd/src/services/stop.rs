//! The signal that ends the streams of one server, while the hub may go on.

use std::future::pending;

use tokio::sync::watch;

/// The default never fires. It is that of services in the caller's own server.
#[derive(Clone, Default)]
pub(crate) struct Stop(Option<watch::Receiver<()>>);

impl Stop {
    /// The signal fires when the sender is dropped.
    pub(crate) fn new() -> (watch::Sender<()>, Self) {
        let (sender, receiver) = watch::channel(());
        (sender, Self(Some(receiver)))
    }

    pub(crate) fn can_fire(&self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn fired(&self) -> impl Future<Output = ()> + use<> {
        let receiver = self.0.clone();
        async move {
            match receiver {
                Some(mut receiver) => _ = receiver.changed().await,
                None => pending().await,
            }
        }
    }
}
