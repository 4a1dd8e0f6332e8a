//! The server's messages, as calls of the local publisher. The hub has the server's revisions and epochs.

use kvwatch::{Change, PublishError, PublishErrorKind, Publisher, Revision};

pub(super) struct Publishing {
    pub(super) publisher: Publisher,
    /// The revision that heals the last lag, until it is published. The publisher stays before the lag meanwhile.
    healing: Option<Revision>,
}

type Published = Result<(), PublishErrorKind>;

fn kind<T>(error: PublishError<T>) -> PublishErrorKind {
    error.kind()
}

impl Publishing {
    pub(super) fn new(publisher: Publisher) -> Self {
        let healing = None;
        Self { publisher, healing }
    }

    /// Prepares for a new stream, which repeats a lag that is not healed yet.
    pub(super) fn restart(&mut self) {
        self.healing = None;
    }

    /// Publishes a transaction. Without changes, it only moves the hub's revision.
    pub(super) async fn publish(&mut self, revision: Revision, changes: Vec<Change>) -> Published {
        if let Some(healed) = self.healing.take_if(|healed| *healed <= revision) {
            if healed == revision {
                let resynced = self.publisher.resync_async(healed, changes).await;
                return resynced.map(drop).map_err(kind);
            }
            self.publisher
                .resync_async(healed, [])
                .await
                .map_err(kind)?;
        }
        if self.healing.is_none() && revision > self.publisher.revision() {
            let published = self
                .publisher
                .publish_transactions_async([(revision, changes)]);
            published.await.map_err(kind)?;
        }
        Ok(())
    }

    pub(super) async fn lag(&mut self, first: Revision, last: Revision, heals: bool) -> Published {
        self.publish(first.saturating_sub(1), Vec::new()).await?;
        // The difference is right only on top of the state directly before the lag.
        let is_before = self.healing.take().is_none() && self.publisher.revision() < first;
        if heals && is_before {
            self.healing = Some(last + 1);
            return Ok(());
        }
        self.publisher.lost(last + u64::from(heals)).map_err(kind)
    }
}
