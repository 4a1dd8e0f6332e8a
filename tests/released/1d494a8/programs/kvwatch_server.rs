//! The server's own program, with its commands.

pub fn main() -> std::process::ExitCode {
    ::kvwatch_server::main()
}
