//! The process's limit of open files.

use std::io;

#[cfg(unix)]
use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the process's soft limit of open files to its hard limit. Each client takes one file, and the soft limit
/// is often 1,024.
///
/// Call it at the start of `main`. Child processes inherit the new limit, and C code that calls `select` cannot use
/// descriptors from 1,024 on. On Windows, which has no such limit, it does nothing.
///
/// # Errors
/// If the system refuses. The limit then stays as it was.
///
/// ```
/// if let Err(error) = kvwatch_http::raise_open_file_limit() {
///     eprintln!("serving fewer clients: {error}");
/// }
/// ```
pub fn raise_open_file_limit() -> io::Result<()> {
    #[cfg(unix)]
    {
        /// macOS reports no hard limit, but may allow no more than its `OPEN_MAX`.
        const WITHOUT_HARD_LIMIT: u64 = 10_240;
        let mut limits = getrlimit(Resource::Nofile);
        limits.current = Some(limits.maximum.unwrap_or(WITHOUT_HARD_LIMIT).max(limit()));
        setrlimit(Resource::Nofile, limits)?;
    }
    Ok(())
}

/// The current soft limit. `prlimit` may change it at any time.
#[cfg(unix)]
#[must_use]
pub fn limit() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

/// Other systems have no such limit.
#[cfg(not(unix))]
#[must_use]
pub fn limit() -> u64 {
    u64::MAX
}
