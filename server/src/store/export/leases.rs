//! A lease in etcd's files, and the system record with the rest of its time.

use kvwatch_etcd::MAX_TTL;
use prost::Message;

/// A lease in etcd's files. Times are in seconds.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Lease {
    #[prost(int64, tag = "1")]
    pub(crate) id: i64,
    #[prost(int64, tag = "2")]
    pub(crate) ttl: i64,
    /// 0 if none was saved.
    #[prost(int64, tag = "3")]
    pub(crate) remaining_ttl: i64,
}

impl Lease {
    /// The name of the record that [`Leases::restore`](kvwatch_etcd::Leases::restore) takes.
    pub(crate) fn record_name(&self) -> String {
        format!("lease/{:016x}", self.id)
    }

    /// The content of that record. `None` if no time was saved.
    pub(crate) fn record(&self) -> Option<[u8; 8]> {
        (1..=self.ttl.min(MAX_TTL))
            .contains(&self.remaining_ttl)
            .then(|| self.remaining_ttl.to_le_bytes())
    }

    /// Takes the saved time from the record.
    pub(super) fn set_record(&mut self, record: &[u8]) {
        if let Ok(seconds) = record.try_into() {
            // etcd would take 0 for the whole TTL.
            self.remaining_ttl = i64::from_le_bytes(seconds).max(1);
        }
    }
}
