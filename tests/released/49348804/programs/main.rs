//! Programs of users, as they were written at 49348804. The environment variable `PROGRAM` names the one
//! to run; its arguments are its own.

use std::env;
use std::process::{ExitCode, Termination};

macro_rules! programs {
    ($($program:ident)*) => {
        // Their own lints are of no interest, and rustfmt does not look into a macro: nothing but a
        // break can ask for a change of them.
        $(#[allow(warnings, clippy::all, clippy::pedantic, clippy::restriction)] mod $program;)*

        fn main() -> ExitCode {
            match env::var("PROGRAM").as_deref() {
                $(Ok(stringify!($program)) => $program::main().report(),)*
                other => panic!("there is no program {other:?}"),
            }
        }
    };
}

programs! {
    unpublished
}
