//! The replication connection and its temporary slot.

use std::time::Duration;

use postgres_protocol::escape::escape_identifier;

use super::read::timeouts;
use super::round::Round;
use super::waiting::Waiting;
use crate::catalog::table::number;
use crate::connection::config::Config;
use crate::connection::open::connect_replication;
use crate::connection::wire::Connection;
use crate::encode::SETTINGS;
use crate::error::Error;

/// A stream of the commits since the slot's creation. The slot ends with the connection.
pub(super) struct Slot {
    pub(super) stream: Connection,
    /// Whether a read sees every commit from before the slot's start. Such a commit is not in the stream, and can stay
    /// invisible for a while, for example while it waits for a synchronous standby.
    pub(super) is_start_visible: bool,
}

/// Opens a replication connection to the server of `db`.
pub(crate) async fn connect(config: &Config, db: &Connection) -> Result<Connection, Error> {
    let mut stream = connect_replication(config, db).await?;
    // This fails if a pooler has handed out an ordinary session, in which the slot would outlive us.
    stream.execute("IDENTIFY_SYSTEM").await?;
    // The login has the right to replicate, but its settings may switch to a role that cannot create a slot.
    stream.execute("SET ROLE NONE").await?;
    Ok(stream)
}

impl Slot {
    /// Creates a slot and starts its stream. Open transactions delay this without a limit.
    ///
    /// The inner error is that of the replication connection, and leaves the ordinary one usable.
    pub(super) async fn open(
        config: &Config,
        waiting: &mut Waiting<'_>,
    ) -> Result<Result<Self, Error>, Error> {
        let (mut stream, process) = match prepare(config, waiting.db).await {
            Ok(prepared) => prepared,
            Err(error) => return Ok(Err(error)),
        };
        // The slot would wait for the same transactions, and hold back the log meanwhile.
        waiting.wait_for_writers().await?;
        let round = waiting.round;
        let creating = async {
            create(&mut stream, round).await?;
            start(&mut stream, round).await?;
            Ok(Self {
                stream,
                is_start_visible: false,
            })
        };
        waiting.supervise(creating, process).await
    }
}

/// Creates the round's slot, which waits for open transactions.
pub(super) async fn create(stream: &mut Connection, round: &Round) -> Result<(), Error> {
    let timeout = std::mem::replace(&mut stream.timeout, Duration::MAX);
    // Unlike CREATE_REPLICATION_SLOT, the function notices during its wait that the client is gone.
    let sql = format!(
        "SET idle_session_timeout = {}; SELECT pg_create_logical_replication_slot('{}', 'pgoutput', true)",
        timeout.as_millis(),
        round.slot
    );
    stream.execute(&sql).await?;
    stream.timeout = timeout;
    Ok(())
}

pub(super) async fn start(stream: &mut Connection, round: &Round) -> Result<(), Error> {
    let publications = round
        .tables
        .iter()
        .filter_map(|table| table.publication.as_deref())
        .map(escape_identifier);
    let publications = Vec::from_iter(publications).join(",").replace('\'', "''");
    let sql = format!(
        "START_REPLICATION SLOT {} LOGICAL 0/0 (proto_version '2', streaming 'on', publication_names '{publications}')",
        round.slot
    );
    stream.execute(&sql).await
}

/// Returns a replication connection with our settings, and its process.
pub(crate) async fn prepare(config: &Config, db: &Connection) -> Result<(Connection, u32), Error> {
    let mut stream = connect(config, db).await?;
    let mut settings = timeouts(db);
    settings.extend(SETTINGS.map(str::to_owned));
    // `wal_sender_timeout` covers a frozen follower. TCP's timeout would also end one whose queue is full.
    let sql = format!(
        "SET {}; SET wal_sender_timeout = {}; SET tcp_user_timeout = 0; SET idle_session_timeout = 0;
        SET lock_timeout = 0; SELECT pg_backend_pid()",
        settings.join("; SET "),
        db.timeout.as_millis()
    );
    let [process] = stream.query_one(&sql).await?;
    // Servers on some systems refuse this setting.
    match stream
        .execute("SET client_connection_check_interval = '1s'")
        .await
    {
        Err(error) if error.code() != "22023" => Err(error),
        _ => Ok((stream, number(&process)?)),
    }
}

/// Makes the server flush its log: at once, or else with the next round of its WAL writer.
pub(crate) async fn flush_log(db: &mut Connection, at_once: bool) -> Result<(), Error> {
    // A commit flushes only if its transaction has written a record. No other slot gets a message that is rolled back.
    const WITH_RECORD: &str = "BEGIN; SET LOCAL synchronous_commit = local; SAVEPOINT record;
        SELECT pg_catalog.pg_logical_emit_message(true, 'kvwatch', ''::text); ROLLBACK TO record; COMMIT";
    if at_once {
        match db.execute(WITH_RECORD).await {
            // An operator may have revoked the function.
            Err(error) if error.is_refusal() => db.execute("ROLLBACK").await?,
            flushed => return flushed,
        }
    }
    db.execute("SELECT pg_catalog.pg_current_xact_id()").await
}
