//! The arguments of the commands that change triggers.

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Install {
    /// The database
    pub(crate) file: PathBuf,
    /// Log the changes of this table. May be repeated
    #[arg(long = "table", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
    /// Log only the primary key and these columns of one table, to keep secrets and blobs out
    #[arg(long, value_name = "A,B", value_delimiter = ',', requires = "tables")]
    pub(crate) columns: Option<Vec<String>>,
}

#[derive(Debug, Args)]
pub(crate) struct Remove {
    /// The database
    pub(crate) file: PathBuf,
    /// Remove only the triggers of this table. May be repeated
    #[arg(long = "table", value_name = "NAME")]
    pub(crate) tables: Vec<String>,
}
