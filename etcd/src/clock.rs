//! The clock as a revision that no client has seen.

use std::io;
use std::time::{Duration, UNIX_EPOCH};

use kvwatch::Revision;

/// Revisions in this unit have 14 digits until 2071. Lua's JSON library, which APISIX uses, rounds longer numbers.
const UNIT: Duration = Duration::from_micros(32);
/// The start of 2027. A clock that is earlier than this code was never set.
const EARLIEST: Duration = Duration::from_secs(1_798_761_600);

/// Returns a start revision for a store that keeps none: the time since 1970, in units of 32 µs.
///
/// Each start is then above all revisions of the previous run. Watches from that run end as compacted, and their clients
/// read their keys again. This holds if the clock does not go back, and if the hub publishes **fewer than 31,250 revisions
/// per second**, on average between two starts. Otherwise revisions repeat, and clients miss changes.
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
    revision_at(UNIX_EPOCH.elapsed().unwrap_or_default())
}

fn revision_at(since_1970: Duration) -> io::Result<Revision> {
    if since_1970 < EARLIEST {
        return Err(io::Error::other(
            "the clock is before 2027, so clients may have seen its revisions: set the clock",
        ));
    }
    Ok((since_1970.as_micros() / UNIT.as_micros()) as Revision)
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
        for time in [year(1970), year(2000), EARLIEST - UNIT] {
            let error = revision_at(time).unwrap_err();
            assert!(error.to_string().contains("set the clock"), "{error}");
        }
    }

    #[test]
    fn has_14_digits_until_2071() {
        for time in [EARLIEST, year(2071)] {
            let revision = revision_at(time).unwrap();
            assert_eq!(revision.to_string().len(), 14);
            let next_second = revision_at(time + Duration::from_secs(1)).unwrap();
            assert_eq!(next_second - revision, 31_250);
        }
    }
}
