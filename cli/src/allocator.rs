//! The allocator, which returns the memory of a large transaction to the system.
//!
//! Rows are allocated on one thread and freed on another. glibc's allocator keeps that memory in an arena per thread,
//! so the process would stay near its peak size.

use std::time::Duration;
use std::{env, thread};

use mimalloc::{MiMalloc, sys};

#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// The time after which an idle process has returned its free pages.
const COLLECT_INTERVAL: Duration = Duration::from_secs(3);

/// Keeps small free pages for a moment, because a stream of changes reuses them. Large ones would add to the peak.
pub(crate) fn configure() {
    if env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
        // The units are 4 ms and KiB.
        mimalloc::option_set(sys::mi_option_purge_delay, 25);
        mimalloc::option_set(sys::mi_option_arena_purge_immediate_size, 1024);
    }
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
