//! Timeouts, signals and variables of `kvwatch run`. The tests in `samples` cover the input of `--whole-state`.

use super::{follow, installed};
use crate::run::{signal, stop};

/// The loop also ends with the test's directory.
const WAIT: &str = "while test -e script; do sleep 0.1; done";

#[test]
fn timeout_repeats_a_run_that_hangs() {
    let directory = installed();
    directory.write("script", &format!("echo started; {WAIT}"));
    let mut run = follow(&directory, "run app.db --timeout 1s -- sh script");
    run.running.prints("started");
    run.running.prints("started");
    assert_eq!(stop(&mut run.running, "TERM"), Some(0));
}

#[test]
fn marks_runs_and_forwards_user_signals() {
    let directory = installed();
    let traps = "trap 'echo USR1' USR1; trap 'echo USR2' USR2";
    directory.write(
        "script",
        &format!("{traps}; echo started ${{KVWATCH_RUN:+marked}}; {WAIT}"),
    );
    let mut run = follow(&directory, "run app.db -- sh script").running;
    assert_eq!(run.prints("started"), "started marked");
    for name in ["USR1", "USR2"] {
        signal(&run, name);
        run.prints(name);
    }
    assert_eq!(stop(&mut run, "TERM"), Some(0));
}
