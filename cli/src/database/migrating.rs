//! The variable that tells a command that it is a step of `kvwatch migrate`, and must not wait for that migration.

use std::env;
use std::path::Path;

/// Its value is the canonical path of the migrated file.
pub(crate) const VARIABLE: &str = "KVWATCH_MIGRATING";

/// Whether a migration of this file has started this process.
pub(crate) fn is_step_of(file: &Path) -> bool {
    let migrated = env::var_os(VARIABLE).zip(file.canonicalize().ok());
    migrated.is_some_and(|(migrated, location)| migrated == location)
}
