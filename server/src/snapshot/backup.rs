//! The command `backup`.

use std::io::{self, BufWriter, Write};
use std::path::Path;

use kvwatch_etcd::StoreError;

use super::target::Target;
use crate::error::{AnyError, catch};
use crate::progress::Progress;
use crate::store::OpenError;
use crate::store::disk::DATA;
use crate::store::export::Backup;
use crate::store::scrub::open_untouched;

/// The bytes that are written at a time.
const BUFFER: usize = 1024 * 1024;

/// Writes the store in `folder`, which no server uses, to `file`, and prints the result.
///
/// The file appears under its name once it is whole and on disk.
pub(crate) fn back_up(folder: &Path, file: &Path) -> Result<(), AnyError> {
    let name = file.display();
    let of_file = |error: io::Error| format!("{name} cannot be written: {error}");
    let of_store = |error| OpenError::of(&folder.join(DATA), error);
    let target = Target::open(file, folder).map_err(of_file)?;
    let progress = Progress::on_terminal();
    let database = open_untouched(folder, &progress)?;
    progress.begin("measuring the snapshot", None);
    let backup = catch(|| Backup::of(&database)).map_err(of_store)?;
    let (bytes, revision, warning) = (backup.bytes(), backup.revision(), backup.warning());
    progress.begin("writing the snapshot", Some(bytes));
    let mut output = BufWriter::with_capacity(BUFFER, &target.file);
    let mut failure = None;
    let written = catch(|| {
        backup.write(&mut |bytes| {
            progress.advance(bytes.len() as u64);
            output.write_all(bytes).map_err(|error| {
                failure = Some(error);
                StoreError::Full
            })
        })
    });
    failure
        .map_or_else(|| output.flush(), Err)
        .map_err(of_file)?;
    written.map_err(of_store)?;
    drop(output);
    let is_stream = target.is_stream();
    target.finish().map_err(of_file)?;
    drop(progress);
    if let Some(warning) = warning {
        eprintln!("warning: {warning}");
    }
    let result = format!("{name} has revision {revision}, in {bytes} bytes");
    if is_stream {
        eprintln!("{result}");
    } else {
        println!("{result}");
    }
    Ok(())
}
