//! Running optional work on a second thread, for as long as the writer is busy.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use kvwatch_etcd::StoreError;

use crate::error::catch;

/// Runs `work` here and `help` on another thread, and waits for both. `help` gets a function that tells whether
/// `work` still runs. It has no result if it panicked, or if the system has no thread for it.
///
/// # Errors
/// That of `work`.
pub(super) fn beside<H: Send, T>(
    name: &str,
    help: impl FnOnce(&dyn Fn() -> bool) -> H + Send,
    work: impl FnOnce() -> Result<T, StoreError>,
) -> Result<(T, Option<H>), StoreError> {
    let is_working = AtomicBool::new(true);
    thread::scope(|scope| {
        let help = || help(&|| is_working.load(Ordering::Relaxed));
        let helper = thread::Builder::new().name(name.to_owned());
        let helper = helper.spawn_scoped(scope, help).ok();
        let done = catch(work);
        is_working.store(false, Ordering::Relaxed);
        let helped = helper.and_then(|helper| helper.join().ok());
        Ok((done?, helped))
    })
}
