//! What a crowd costs a server, and a client that is live meanwhile.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use std::{fmt, thread};

use futures::future::try_join_all;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::AnyError;
use crate::server::Server;

/// The changes that the crowd has missed, spread evenly over [`KEYS`].
pub(super) const CHANGES: usize = 200_000;
pub(super) const KEYS: usize = 10_000;

/// The pause between two writes of the live client.
const PAUSE: Duration = Duration::from_millis(10);

/// Seconds of the server's CPU time, until all have caught up, and of the live client's longest wait.
pub(super) struct Reading([f64; 3]);

impl fmt::Display for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [cpu, time, wait] = self.0;
        write!(f, "{cpu:.2} | {time:.2} | {:.0}", 1000.0 * wait)
    }
}

pub(super) fn median(readings: &[Reading]) -> Reading {
    Reading([0, 1, 2].map(|figure| {
        let mut all = Vec::from_iter(readings.iter().map(|it| it.0[figure]));
        all.sort_unstable_by(f64::total_cmp);
        all[all.len() / 2]
    }))
}

/// A client that writes a key and waits for its event.
pub(super) trait Live {
    async fn round_trip(&mut self) -> Result<(), AnyError>;
}

/// Runs the clients of a crowd at once. Each returns its connection, which stays open until the end.
///
/// The live client has its own thread, so that the crowd's tasks do not delay it.
pub(super) async fn measure<L: Live, T: Send + 'static>(
    server: &Server,
    live: impl AsyncFnOnce() -> Result<L, AnyError> + Send + 'static,
    crowd: impl Iterator<Item = impl Future<Output = Result<T, AnyError>> + Send + 'static>,
) -> Result<Reading, AnyError> {
    let (is_over, (is_live, went_live)) = (Arc::new(AtomicBool::new(false)), oneshot::channel());
    let ends = Arc::clone(&is_over);
    let live = thread::spawn(move || -> Result<f64, AnyError> {
        Builder::new_current_thread()
            .enable_all()
            .build()?
            .block_on(async {
                let (mut live, mut longest) = (live().await?, 0.0_f64);
                live.round_trip().await?;
                _ = is_live.send(());
                while !ends.load(Relaxed) {
                    let start = Instant::now();
                    live.round_trip().await?;
                    longest = longest.max(start.elapsed().as_secs_f64());
                    sleep(PAUSE).await;
                }
                Ok(longest)
            })
    });
    // If the live client has failed, its thread returns the error below.
    _ = went_live.await;
    let (start, cpu) = (Instant::now(), server.processor_time()?);
    let clients = try_join_all(crowd.map(|client| async { tokio::spawn(client).await? })).await;
    let (time, cpu) = (start.elapsed(), server.processor_time()? - cpu);
    is_over.store(true, Relaxed);
    let wait = live.join().map_err(|_| "the live client panicked")??;
    drop(clients?);
    Ok(Reading([cpu, time.as_secs_f64(), wait]))
}

/// Waits until the server has nothing to do.
pub(super) async fn until_idle(server: &Server) -> Result<(), AnyError> {
    loop {
        let before = server.processor_time()?;
        sleep(Duration::from_millis(500)).await;
        if server.processor_time()? - before < 0.03 {
            return Ok(());
        }
    }
}
