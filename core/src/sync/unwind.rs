//! Containment of panics in user code.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs user code and returns whether it panicked. Never unwinds.
#[inline]
pub(crate) fn catch_panic(user_code: impl FnOnce()) -> bool {
    let Err(payload) = catch_unwind(AssertUnwindSafe(user_code)) else {
        return false;
    };
    // The payload's drop is user code too. A second payload is leaked, or this might never end.
    if let Err(second) = catch_unwind(AssertUnwindSafe(|| drop(payload))) {
        mem::forget(second);
    }
    true
}
