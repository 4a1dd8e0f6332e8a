//! The clock as a revision that no client has seen.

use std::collections::VecDeque;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use kvwatch::{Hub, Revision};
use parking_lot::Mutex;

/// The start of 2027. A clock that is earlier than this code was never set.
const EARLIEST: Duration = Duration::from_secs(1_798_761_600);

/// The latest results of [`clock_revision`], newest first. The size of a revision does not show where it comes from,
/// because a store may keep timestamps, or continue revisions that once began at the clock.
static ISSUED: Mutex<VecDeque<Revision>> = Mutex::new(VecDeque::new());
/// Bounds [`ISSUED`] in a program that takes the revision of each commit from the clock.
const MAX_ISSUED: usize = 4096;

/// Returns a start revision for a store that keeps none: the time since 1970, in microseconds.
///
/// Each start is then above all revisions of the previous run. Watches from that run end as compacted, and their clients
/// read their keys again. This holds if the hub publishes fewer than a million revisions per second, on average between
/// two starts.
///
/// A client can also come from a run with higher revisions: from a copy of the program that has started later, or
/// from before the clock was set back. The services end its watch as compacted too, because it starts beyond the hub's
/// next revision. They recognize the hub by its start revision, so pass the result unchanged, and leave `sparse_revisions` off.
/// **They cannot detect a client whose revision this run has also used.**
///
/// The revisions have 16 digits. JavaScript reads them exactly, but Lua's JSON library rounds them.
///
/// ```
/// let (_publisher, hub) = kvwatch::Builder::new().start_revision(kvwatch_etcd::clock_revision()?).spawn()?;
/// let etcd = kvwatch_etcd::Etcd::for_hub(hub).build();
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Errors
/// If the clock is before 2027, as on a machine that has not synchronized it yet.
pub fn clock_revision() -> io::Result<Revision> {
    let revision = revision_at(UNIX_EPOCH.elapsed().unwrap_or_default())?;
    let mut issued = ISSUED.lock();
    issued.truncate(MAX_ISSUED - 1);
    issued.push_front(revision);
    Ok(revision)
}

/// Returns the hub's start revision, if that is a result of [`clock_revision`] from which the hub counts its commits.
/// No other process then has the same revisions. Sparse revisions may be timestamps, which all processes share.
pub(crate) fn clock_start(hub: &Hub) -> Option<Revision> {
    hub.dense_start_revision()
        .filter(|start| ISSUED.lock().contains(start))
}

fn revision_at(since_1970: Duration) -> io::Result<Revision> {
    if since_1970 < EARLIEST {
        return Err(io::Error::other(
            "the clock is before 2027, so clients may have seen its revisions: set the clock",
        ));
    }
    Ok(since_1970.as_micros() as Revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start of a year, give or take a day.
    fn year(year: u64) -> Duration {
        Duration::from_secs((year - 1970) * 31_556_952)
    }

    #[test]
    fn refuses_a_clock_that_was_never_set() {
        for time in [year(1970), year(2000), EARLIEST - Duration::from_micros(1)] {
            let error = revision_at(time).unwrap_err();
            assert!(error.to_string().contains("set the clock"), "{error}");
        }
    }

    #[test]
    fn counts_microseconds_that_javascript_reads_exactly() {
        for time in [EARLIEST, year(2250)] {
            let revision = revision_at(time).unwrap();
            assert!(revision < 1 << 53);
            let next_second = revision_at(time + Duration::from_secs(1)).unwrap();
            assert_eq!(next_second - revision, 1_000_000);
        }
    }
}
