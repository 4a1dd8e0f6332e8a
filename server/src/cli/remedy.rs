//! What to do about an error of the system or of a file, whose own text only names the cause.

use std::error::Error;
use std::io::{self, ErrorKind};

use crate::store::OpenError;

/// For a folder that `--data` names. `None` if the error says it.
pub(crate) fn of_folder(error: &(dyn Error + Send + Sync + 'static)) -> Option<&'static str> {
    let Some(OpenError::Unusable { reason, .. }) = error.downcast_ref() else {
        return None;
    };
    Some(match reason.downcast_ref::<io::Error>()?.kind() {
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            "--data takes a folder, and this is a file: name another path"
        }
        ErrorKind::NotFound => "there is no store: --data takes its folder",
        ErrorKind::PermissionDenied => "the user who runs the server must be able to write there",
        ErrorKind::ReadOnlyFilesystem => "the file system is read-only: name a folder on another",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::store::StoreOptions;
    use crate::{Store, scrub};

    #[test]
    fn a_file_in_place_of_a_folder_has_a_remedy() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        let missing = folder.path().join("missing");
        let opened = Store::open(&file, &StoreOptions::default()).map(drop);
        for (error, remedy) in [
            (opened.unwrap_err(), "--data takes a folder"),
            (scrub(&file).unwrap_err(), "--data takes a folder"),
            (scrub(&missing).unwrap_err(), "there is no store"),
        ] {
            let found = of_folder(&error).unwrap();
            assert!(found.starts_with(remedy), "{error}: {found}");
        }
    }
}
