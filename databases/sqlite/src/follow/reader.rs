//! Reading watched tables at a revision, for mirrors and streams of rows.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch::{Revision, Selector};
use kvwatch_rows::schema::Schema;
use rusqlite::Connection;

use crate::capture::definitions::Definitions;
use crate::capture::schema::{Table, quote};
use crate::capture::settings::{Choice, Settings};
use crate::capture::triggers::image;
use crate::capture::{choices, dropped, references};
use crate::error::{Doing as _, Error, LostTable};
use crate::file::{self, Reading};
use crate::follow::latest::Latest;
use crate::history::doubts::DoubtfulRanges;
use crate::history::ends::{Begun, Ends};
use crate::history::log::Shape;
use crate::row::key::{may_match, tables};
use crate::upkeep::install;

/// Reads the watched tables for a mirror: from [`Driver::reader`](crate::Driver::reader).
///
/// ```
/// # use kvwatch::mirror::{Mirror, MirrorOptions};
/// # use kvwatch_sqlite::{ReadError, Row, Watched, table};
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path().join("app.db");
/// # let writer = rusqlite::Connection::open(&path)?;
/// # writer.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value);
/// #     INSERT INTO settings VALUES('port', 80)")?;
/// let (hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
/// let (settings, reader) = (table("settings"), driver.reader());
/// let decode = |_: &[u8], value: &[u8]| -> Option<Result<i64, ReadError>> {
///     Some(Row::parse(value).and_then(|row| row.get("value")))
/// };
/// let options = MirrorOptions::new();
/// let (mirror, mut mirroring) = Mirror::watch_decoded(&hub, settings, options, reader, decode)?;
/// mirroring.step()?;
/// let view = mirror.view().unwrap();
/// assert_eq!(*view.entry("settings/port").unwrap().decoded().as_ref().unwrap(), 80);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug)]
pub struct TableReader(Source);

#[derive(Clone, Debug)]
enum Source {
    File {
        path: PathBuf,
        schema: Schema,
        /// The tables that never count as empty while they are missing.
        named: Vec<String>,
    },
    /// The read-only mode has revisions only for the states that it has read itself.
    Memory(Arc<Latest>),
}

/// Rows by their keys, and the revision at which they are the content of their tables.
pub(crate) struct Content {
    pub(crate) revision: i64,
    pub(crate) rows: Vec<(Bytes, Bytes)>,
    /// The tables that a migration has taken away.
    missing: Vec<String>,
}

impl TableReader {
    pub(crate) fn new(path: PathBuf, schema: Schema, named: Vec<String>) -> Self {
        Self(Source::File {
            path,
            schema,
            named,
        })
    }

    pub(crate) fn in_memory(latest: Arc<Latest>) -> Self {
        Self(Source::Memory(latest))
    }

    /// Reads the rows of all watched tables that the selector matches. A missing table is an error, unless this reader
    /// knows its last rows, or the caller `has_state` and keeps them.
    pub(crate) fn read_rows(
        &mut self,
        selector: &Selector,
        has_state: bool,
    ) -> Result<Content, Error> {
        let (revision, state) = match &self.0 {
            Source::File {
                path,
                schema,
                named,
            } => return read_file(path, schema, named, selector, has_state),
            Source::Memory(latest) => latest.get(),
        };
        let rows = state.rows.iter().filter(|(key, _)| selector.matches(key));
        let missing = state
            .missing
            .iter()
            .filter(|table| may_match(selector, table));
        Ok(Content {
            revision: revision.cast_signed(),
            rows: rows
                .map(|(key, row)| (key.clone(), row.value.clone()))
                .collect(),
            missing: missing.cloned().collect(),
        })
    }

    /// Updates the driver's schema without reading any row.
    ///
    /// # Errors
    /// If the file cannot be read.
    #[doc(hidden)]
    pub fn describe(&self) -> Result<(), Error> {
        let Source::File { path, schema, .. } = &self.0 else {
            return Ok(());
        };
        let connection = file::connect(path)?;
        let definitions = Definitions::read(&connection)?;
        let mut described = Vec::new();
        for choice in watched(&connection)? {
            match choice.if_watchable(&connection, &definitions) {
                Ok(Some(table)) => described.push((
                    references::describe(&connection, &definitions, &table.name, &table.columns)?,
                    table.name,
                )),
                Err(error @ Error::Sqlite { .. }) => return Err(error),
                _ => {}
            }
        }
        // A known parent beside an unknown child would look unreferenced.
        for (columns, name) in described {
            schema.set(&name, columns);
        }
        Ok(())
    }

    /// The name of a watched table as it was created, and the revision since which its changes are in the log and beyond doubt.
    pub(crate) fn find(&self, table: &str) -> Result<(String, Revision), Error> {
        let (watched, since) = match &self.0 {
            Source::File { path, .. } => {
                let connection = file::connect(path)?;
                let since =
                    install::watched_since(&connection, table).doing("read the watched tables")?;
                let doubts = DoubtfulRanges::load(&connection).doing("read the log")?;
                let since = since.max(doubts.last_of(table).unwrap_or(0));
                let watched = watched(&connection)?.into_iter();
                (
                    watched.map(|choice| choice.table).collect(),
                    since.unsigned_abs(),
                )
            }
            Source::Memory(latest) => (latest.tables.clone(), 0),
        };
        let found = watched
            .into_iter()
            .find(|name| name.eq_ignore_ascii_case(table));
        found
            .map(|name| (name, since))
            .ok_or_else(|| Error::NoSuchTable {
                table: table.to_owned(),
            })
    }
}

fn read_file(
    path: &Path,
    schema: &Schema,
    named: &[String],
    selector: &Selector,
    has_state: bool,
) -> Result<Content, Error> {
    let doing = "begin to read the tables";
    // Readers outlive their driver, and keep no connection: it would hold on to the WAL of a replaced file.
    let reader = file::connect(path)?;
    let ends = Ends::open(path).doing(doing)?;
    let start = Instant::now();
    let revision = loop {
        match ends.begin(&reader, i64::MAX).doing(doing)? {
            Begun::At(position, _) => break position.last,
            // The driver creates the log again.
            Begun::Missing if start.elapsed() < file::PATIENCE => {}
            Begun::Missing => return Err(Error::NothingWatched),
            Begun::Diverged => {
                let published = ends.last_end().doing(doing)?.seq.unsigned_abs();
                return Err(Error::Replaced { published });
            }
        }
        file::roll_back(&reader).doing(doing)?;
        thread::sleep(Duration::from_millis(20));
    };
    let reading = Reading::of(&reader);
    let read = read_tables(&reader, schema, named, revision, selector, has_state);
    reading.check(&reader).doing("read the tables")?;
    read
}

impl SnapshotReader for TableReader {
    type Error = Error;

    /// Blocks the thread for as long as SQLite reads.
    async fn read(&mut self, request: SnapshotRequest) -> Result<Snapshot, Error> {
        let content = self.read_rows(request.selector(), request.has_state())?;
        let mut snapshot = Snapshot::at(content.revision.unsigned_abs());
        snapshot.extend(content.rows);
        snapshot.set_missing(tables(&content.missing));
        Ok(snapshot)
    }
}

fn watched(connection: &Connection) -> Result<Vec<Choice>, Error> {
    let settings = Settings::load(connection).doing("read the watched tables")?;
    Ok(settings.tables)
}

fn read_tables(
    connection: &Connection,
    schema: &Schema,
    named: &[String],
    revision: i64,
    selector: &Selector,
    has_state: bool,
) -> Result<Content, Error> {
    let mut rows = Vec::new();
    let mut missing = Vec::new();
    let definitions = Definitions::read(connection)?;
    let dropped = dropped::except(connection, named).doing("read the watched tables")?;
    for choice in watched(connection)? {
        if !may_match(selector, &choice.table) || choices::contains(&dropped, &choice.table) {
            continue;
        }
        match choice.if_watchable(connection, &definitions) {
            Ok(Some(table)) => {
                schema.set(
                    &table.name,
                    references::describe(connection, &definitions, &table.name, &table.columns)?,
                );
                scan(connection, &table, |key, value| {
                    if selector.matches(&key) {
                        rows.push((key, value));
                    }
                })?;
            }
            Err(error @ Error::Sqlite { .. }) => return Err(error),
            _ if has_state => missing.push(choice.table),
            Ok(None) => return Err(LostTable::missing(&choice.table).into()),
            Err(error) => return Err(error),
        }
    }
    Ok(Content {
        revision,
        rows,
        missing,
    })
}

/// Calls `visit` with the key and the value of each row.
fn scan(
    connection: &Connection,
    table: &Table,
    mut visit: impl FnMut(Bytes, Bytes),
) -> Result<(), Error> {
    let doing = "read a table";
    let shape = Shape::of(table);
    let sql = format!(
        "SELECT {} FROM {}",
        image(table).join(", "),
        quote(&table.name)
    );
    let mut statement = connection.prepare(&sql).doing(doing)?;
    let mut rows = statement.query([]).doing(doing)?;
    while let Some(row) = rows.next().doing(doing)? {
        let (key, value) = shape.read(row, 0).doing(doing)?;
        visit(key, value);
    }
    Ok(())
}
