//! The allocator, which returns the memory of a large transaction to the system.
//!
//! Rows are allocated on one thread and freed on another. glibc's allocator keeps that memory in an arena per thread,
//! so the process would stay near its peak size.

use std::ffi::c_long;
use std::time::Duration;
use std::{env, thread};

use mimalloc::{MiMalloc, sys};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// The time after which an idle process has returned its free pages.
const COLLECT_INTERVAL: Duration = Duration::from_secs(3);

/// Returns free pages at once. With a delay, they add a twelfth to the peak of a large transaction.
pub(crate) fn favor_memory() {
    set_purge_delay(0);
}

/// Keeps small free pages for a moment, which halves the page faults in a stream of changes.
pub(crate) fn favor_speed() {
    set_purge_delay(25);
    // In KiB.
    mimalloc::option_set(sys::mi_option_arena_purge_immediate_size, 1024);
    // mimalloc checks the delay only while the process allocates. Without this thread, pages merely stay longer.
    _ = thread::Builder::new()
        .name("kvwatch-purge".to_owned())
        .spawn(|| {
            loop {
                thread::sleep(COLLECT_INTERVAL);
                mimalloc::collect(true);
            }
        });
}

/// Sets the delay in units of 4 ms, unless the user has chosen one.
fn set_purge_delay(delay: c_long) {
    if env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        mimalloc::option_set(sys::mi_option_purge_delay, delay);
    }
}
