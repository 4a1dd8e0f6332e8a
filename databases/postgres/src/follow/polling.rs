//! Following the tables without a slot, by comparing their states.

use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::read::{Digest, Reader};
use super::round::Round;
use super::state::State;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};

/// The time after which a slot is tried again.
const RETRY_SLOT: Duration = Duration::from_secs(10);
/// The server rests this many times as long as a poll has taken.
const REST: u32 = 9;

/// Polls the tables over one connection.
pub(super) struct Poller {
    pub(super) interval: Duration,
    pub(super) limit: usize,
    /// The fingerprint and the digest of the published rows.
    pub(super) known: Option<(String, Digest)>,
}

impl Poller {
    /// Polls until the schema changes, or until it is time to try a slot again.
    pub(super) async fn run(
        &mut self,
        db: &mut Connection,
        round: &Round,
        obstacle: &Obstacle,
        state: &mut State,
    ) -> Result<(), Error> {
        let (begun, tables) = (Instant::now(), &round.tables);
        while begun.elapsed() < RETRY_SLOT {
            let request = state.sync_request();
            if !round.still_holds(db).await? {
                break;
            }
            let start = Instant::now();
            let mut reader = Reader::new(db, round, state, self.limit).await?;
            let mut read = None;
            if Some((round.holds.clone(), reader.digest().await?)) != self.known {
                read = Some(reader.rows_and_digest().await?);
            }
            let waited = reader.waited;
            if let Some((rows, digest)) = read {
                // A table that was rewritten after the snapshot has looked empty.
                if !round.still_holds(db).await? {
                    break;
                }
                state.replace(rows, tables, Some(obstacle))?;
                self.known = Some((round.holds.clone(), digest));
            }
            state.set_polling(Some(obstacle));
            state.sink.live();
            if let Some(request) = request {
                state.serve_sync(request);
            }
            _ = timeout(
                self.interval
                    .max(start.elapsed().saturating_sub(waited) * REST),
                state.sync_requested(),
            )
            .await;
        }
        Ok(())
    }
}
