//! The program `kvwatch-server`; its library has the rest.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(feature = "mimalloc")]
    allocator::configure();
    kvwatch_server::main()
}

#[cfg(feature = "mimalloc")]
mod allocator {
    use std::ffi::c_long;
    use std::time::Duration;
    use std::{env, thread};

    use mimalloc::{MiMalloc, sys};

    /// glibc's allocator keeps freed memory in an arena per thread, so the process would stay near its peak after a large list.
    #[global_allocator]
    static ALLOCATOR: MiMalloc = MiMalloc;

    /// How long free pages stay, in units of 4 ms. Without a delay, page faults double the CPU time of a read of 500 kB.
    const PURGE_DELAY: c_long = 25;
    /// The time after which an idle process has returned its free pages.
    const COLLECT_INTERVAL: Duration = Duration::from_secs(3);

    pub(super) fn configure() {
        if env::var_os("MIMALLOC_PURGE_DELAY").is_none() {
            mimalloc::option_set(sys::mi_option_purge_delay, PURGE_DELAY);
        }
        // mimalloc checks the delay only while the process allocates. Without this thread, pages merely stay longer.
        _ = thread::Builder::new()
            .name("kvwatch-purge".to_owned())
            .spawn(collect);
    }

    fn collect() {
        loop {
            thread::sleep(COLLECT_INTERVAL);
            mimalloc::collect(true);
        }
    }
}
