//! Files on Windows, where an open file can be neither replaced nor removed.
//!
//! Virus scanners, indexers and backup programs open each new file for a moment.

use std::io;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use crate::terminal::say;

const ERROR_ACCESS_DENIED: i32 = 5;
const ERROR_SHARING_VIOLATION: i32 = 32;

const RETRY: Duration = Duration::from_millis(10);
const WARN_AFTER: Duration = Duration::from_secs(1);
/// Windows reports a missing permission with the same error, so the wait must end.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);

/// Repeats an operation on a file while another program has that file open. On other systems, it runs once.
pub(crate) fn retry<T>(path: &Path, mut operation: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let start = Instant::now();
    let mut has_warned = false;
    loop {
        match operation() {
            Err(error) if is_open_elsewhere(&error) && start.elapsed() < GIVE_UP_AFTER => {}
            result => return result,
        }
        if !has_warned && start.elapsed() >= WARN_AFTER {
            has_warned = true;
            say(format_args!(
                "waiting, because another program has {} open: close it there, or check its permissions",
                path.display()
            ));
        }
        thread::sleep(RETRY);
    }
}

fn is_open_elsewhere(error: &io::Error) -> bool {
    let code = error.raw_os_error();
    cfg!(windows) && matches!(code, Some(ERROR_ACCESS_DENIED | ERROR_SHARING_VIOLATION))
}

/// Creates a file that nobody else can open, and that vanishes when it is closed, even by a kill.
///
/// Returns `None` if another process has it.
#[cfg(windows)]
pub(crate) fn claim(path: &Path) -> io::Result<Option<std::fs::File>> {
    use std::os::windows::fs::OpenOptionsExt as _;

    const FILE_FLAG_DELETE_ON_CLOSE: u32 = 0x0400_0000;

    let mut options = std::fs::File::options();
    options.write(true).create(true).truncate(false);
    options
        .share_mode(0)
        .custom_flags(FILE_FLAG_DELETE_ON_CLOSE);
    // Access is denied while the file of the previous owner is being deleted.
    retry(path, || match options.open(path) {
        Err(error) if error.raw_os_error() == Some(ERROR_SHARING_VIOLATION) => Ok(None),
        opened => opened.map(Some),
    })
}
