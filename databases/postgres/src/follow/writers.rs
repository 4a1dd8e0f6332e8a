//! The open write transactions of the whole server. They delay a new slot, and keep a slot from releasing the log.

use crate::catalog::PREAMBLE;
use crate::connection::wire::Connection;
use crate::error::Error;

/// Transaction ids, each with its process. The oldest comes first.
#[derive(Default)]
pub(crate) struct Writers(Vec<[String; 2]>);

impl Writers {
    pub(crate) async fn now(db: &mut Connection) -> Result<Self, Error> {
        let sql = format!(
            "{PREAMBLE} SELECT transactionid, coalesce(pid, 0) FROM pg_locks
            WHERE locktype = 'transactionid' AND granted AND mode = 'ExclusiveLock' ORDER BY age(transactionid) DESC"
        );
        db.query(&sql).await.map(Self)
    }

    /// Forgets the transactions that have ended.
    pub(crate) async fn refresh(&mut self, db: &mut Connection) -> Result<(), Error> {
        if !self.0.is_empty() {
            let now = Self::now(db).await?;
            self.0.retain(|[xid, _]| now.contains(xid));
        }
        Ok(())
    }

    fn contains(&self, xid: &str) -> bool {
        self.0.iter().any(|[own, _]| own == xid)
    }

    /// The process of the oldest transaction.
    pub(crate) fn oldest(&self) -> Option<&str> {
        self.0.first().map(|[_, process]| &**process)
    }
}
