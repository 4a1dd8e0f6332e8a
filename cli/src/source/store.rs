//! The follower behind an origin, and its barrier.

use std::time::{Duration, Instant};

use kvwatch::source::Source;
use kvwatch_rows::schema::Schema;
use kvwatch_sqlite::TableReader;
use parking_lot::Mutex;
use tokio::time::sleep;

/// The shortest time between two checks of a SQLite file that barriers cause.
const PROOF_PAUSE: Duration = Duration::from_millis(4);

pub(super) enum Follower {
    Log(kvwatch_sqlite::Driver),
    ReadOnly(kvwatch_sqlite::ReadOnlyDriver),
    Postgres(Box<kvwatch_postgres::Driver>),
    Http {
        _client: kvwatch_http::Client,
    },
    /// The source runs by itself until it is closed.
    Detached,
}

impl Follower {
    pub(super) fn schema(&self) -> Option<Schema> {
        match self {
            Self::Log(driver) => Some(driver.schema()),
            Self::ReadOnly(driver) => Some(driver.schema()),
            Self::Postgres(driver) => Some(driver.schema()),
            Self::Http { .. } | Self::Detached => None,
        }
    }
}

pub(super) struct Store {
    /// `None` once the store is closed.
    follower: Mutex<Option<Follower>>,
    /// Held by the one barrier that asks for proofs. Those behind it share them.
    turn: tokio::sync::Mutex<()>,
}

impl Store {
    pub(super) fn new(follower: Follower) -> Self {
        Self {
            follower: Mutex::new(Some(follower)),
            turn: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn is_polled(&self) -> bool {
        match &*self.follower.lock() {
            Some(Follower::ReadOnly(_)) => true,
            Some(Follower::Postgres(driver)) => driver.polling().is_some(),
            _ => false,
        }
    }

    pub(super) fn log_reader(&self) -> Option<TableReader> {
        match &*self.follower.lock() {
            Some(Follower::Log(driver)) => Some(driver.reader()),
            _ => None,
        }
    }

    pub(super) fn close(&self) {
        let follower = self.follower.lock().take();
        // This waits for a thread, so the lock must be free.
        drop(follower);
    }

    /// Waits until the source has published every earlier commit, or says why it cannot. A closed store waits for ever.
    pub(super) async fn barrier(&self, source: &Source) -> Result<(), &'static str> {
        let of_postgres = match &*self.follower.lock() {
            Some(Follower::Postgres(driver)) => Some(driver.barrier()),
            Some(Follower::Http { .. } | Follower::Detached) => {
                return Err("the server follows no database: connect to one that does");
            }
            Some(Follower::Log(_) | Follower::ReadOnly(_)) | None => None,
        };
        let Some(barrier) = of_postgres else {
            self.prove(source).await;
            return Ok(());
        };
        match barrier.await {
            Ok(true) => Ok(()),
            Ok(false) => Err("the server follows a standby: let it follow the primary"),
            Err(_) => std::future::pending().await,
        }
    }

    /// Waits for a check of SQLite that has begun after this call.
    async fn prove(&self, source: &Source) {
        let arrived = Instant::now();
        let _turn = self.turn.lock().await;
        // The wait is read before the age, so a pause between the two only makes the proof look older.
        while source
            .freshness()
            .is_none_or(|proof| arrived.elapsed() <= proof.age())
        {
            match &*self.follower.lock() {
                Some(Follower::Log(driver)) => driver.request_proof(),
                Some(Follower::ReadOnly(driver)) => driver.request_proof(),
                _ => {}
            }
            sleep(PROOF_PAUSE).await;
        }
    }
}
