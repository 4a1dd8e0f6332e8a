//! The examples on SQLite.

use std::process::Command;

use crate::program;

#[test]
fn rust_reacts_to_each_order_of_a_python_program() {
    let demo = Command::new(program("sqlite_python"))
        .args(["--orders", "40"])
        .output()
        .unwrap();
    let out = String::from_utf8(demo.stdout).unwrap();
    assert!(
        demo.status.success(),
        "{out}{}",
        String::from_utf8_lossy(&demo.stderr)
    );
    assert!(
        out.contains("up to order 40\n") && out.ends_with("exactly once\n"),
        "{out}"
    );
}
