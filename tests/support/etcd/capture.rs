//! Server logs as part of a test's output.

use std::io::{BufRead, BufReader};
use std::process::Child;

/// Adds a child's piped standard error to the output of the current test, which shows only if it fails.
///
/// # Panics
/// If standard error is not piped.
pub fn capture_log(child: &mut Child) {
    let log = BufReader::new(child.stderr.take().expect("it is piped"));
    // A thread inherits the output capture of the test that starts it.
    std::thread::spawn(move || {
        for line in log.split(b'\n').map_while(Result::ok) {
            eprintln!("{}", String::from_utf8_lossy(&line));
        }
    });
}
