//! The search for the programs that `run` and `migrate` start.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Prepares the start of a program. If it is missing, the start fails.
pub(crate) fn command(program: &OsStr) -> Command {
    Command::new(find(program.as_ref()).unwrap_or_else(|| program.into()))
}

/// Returns a name under which the system starts the program, or `None` if it cannot start.
#[cfg(unix)]
pub(crate) fn find(program: &Path) -> Option<PathBuf> {
    use std::env;

    use rustix::fs::{Access, access};

    let is_executable = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    let has_program = |all| env::split_paths(&all).any(|dir| is_executable(&dir.join(program)));
    let can_start = if program.as_os_str().as_encoded_bytes().contains(&b'/') {
        is_executable(program)
    } else {
        env::var_os("PATH").is_none_or(has_program)
    };
    // The system repeats this search, and the program sees the name that the user has typed.
    can_start.then(|| program.to_owned())
}

/// Returns the program's path, or `None` if it cannot start. The system itself would find `npm.exe`, but not `npm.cmd`.
#[cfg(windows)]
pub(crate) fn find(program: &Path) -> Option<PathBuf> {
    // `PATHEXT` also lists endings such as `.js`, which only a shell can start.
    const ENDINGS: [&str; 4] = ["exe", "com", "bat", "cmd"];

    let can_start = |path: &PathBuf| {
        let ending = path.extension().unwrap_or_default();
        ENDINGS
            .iter()
            .any(|known| ending.eq_ignore_ascii_case(known))
    };
    // A service may have no `PATHEXT`.
    let mut exe = program.as_os_str().to_owned();
    exe.push(".exe");
    [program.as_os_str(), &exe]
        .into_iter()
        .find_map(|name| which::which_all(name).ok()?.find(can_start))
}
