//! The transactions that a snapshot of the server sees.

use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

/// The OID of `pg_current_snapshot`. PostgreSQL keeps the OIDs of built-in functions across releases.
const PG_CURRENT_SNAPSHOT: u32 = 5061;

/// The result of `pg_current_snapshot()`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Visible {
    /// The first transaction id after all finished ones.
    end: u64,
    running: Vec<u64>,
}

impl Visible {
    /// A commit becomes visible within microseconds, far sooner than a timer fires.
    pub(crate) const EAGER_READS: u32 = 4;

    pub(crate) async fn read(db: &mut Connection) -> Result<Self, Error> {
        let [snapshot] = db.call(PG_CURRENT_SNAPSHOT).await?;
        Self::parse(&snapshot)
    }

    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let mut parts = text.split(':').skip(1);
        let (end, running) = parts
            .next()
            .zip(parts.next())
            .ok_or_else(Error::malformed)?;
        Ok(Self {
            end: number(end)?,
            running: running
                .split_terminator(',')
                .map(number)
                .collect::<Result<_, _>>()?,
        })
    }

    /// Extends an id from the stream to 64 bits. Only a recent snapshot is near enough for that.
    pub(super) fn widen(&self, xid: u32) -> u64 {
        let ahead = xid.wrapping_sub(self.end as u32).cast_signed();
        self.end.wrapping_add_signed(ahead.into())
    }

    /// Like [`sees`](Self::sees) for an id from the stream, if this snapshot is recent.
    pub(crate) fn sees_streamed(&self, xid: u32) -> bool {
        self.sees(self.widen(xid))
    }

    pub(super) fn sees(&self, xid: u64) -> bool {
        xid < self.end && !self.running.contains(&xid)
    }
}

#[cfg(test)]
mod tests {
    use super::Visible;

    #[test]
    fn compares_ids_across_the_wraparound() {
        let before = Visible::parse("4294967290:4294967294:4294967290").unwrap();
        let after = Visible::parse("4294967295:4294967299:4294967295,4294967297").unwrap();
        let ids = [u32::MAX - 5, u32::MAX - 4, u32::MAX, 1, 2, 3];
        assert_eq!(
            ids.map(|it| before.sees(after.widen(it))),
            [false, true, false, false, false, false]
        );
        assert_eq!(
            ids.map(|it| after.sees(after.widen(it))),
            [true, true, false, false, true, false]
        );
        assert_eq!(before.widen(2), (1 << 32) + 2);
    }
}
