//! The decision between a slot, polling and a refusal, which the follower and the report share.

use postgres_protocol::escape::escape_identifier;

use super::name::Name;
use super::table::{Table, number};
use super::{IS_DISTRIBUTED, PREAMBLE, PREFIX};
use crate::connection::wire::Connection;
use crate::error::{DISK_FULL, Error, Obstacle};
use crate::warning::warn_once;

/// Whether commits would take our confirmation for that of a synchronous standby.
pub(crate) const IS_SYNCHRONOUS: &str = "(current_setting('synchronous_standby_names') ~ '[*]' OR \
    strpos(' ' || translate(lower(current_setting('synchronous_standby_names')), ',()\"', '    ') || ' ', \
    ' ' || lower(current_setting('application_name')) || ' ') > 0)";

/// The WAL senders that `pg_basebackup` takes. It also takes a slot.
const FOR_BACKUPS: i64 = 2;

const MORE_SLOTS: &str = "raise max_replication_slots and max_wal_senders, and restart the server. Or let some followers \
    poll, as a role without REPLICATION";

/// What stands in the way of following some tables.
pub(crate) struct Verdict {
    /// These rule out polling too.
    refusals: Vec<Obstacle>,
    pub(crate) of_server: Vec<Obstacle>,
    of_tables: Vec<Obstacle>,
}

impl Verdict {
    /// Returns the reason to poll, or `None` for a slot. Fails if the role may not even poll.
    pub(crate) fn decide(&self) -> Result<Option<Obstacle>, Error> {
        if let Some(refusal) = self.refusals.first() {
            return Err(Error::Server {
                code: "42501".to_owned(),
                message: refusal.cause.clone(),
            });
        }
        Ok(self.of_server.first().or(self.of_tables.first()).cloned())
    }

    /// All obstacles, starting with the one that decides.
    pub(crate) fn into_obstacles(self) -> Vec<Obstacle> {
        [self.refusals, self.of_server, self.of_tables].concat()
    }
}

/// Finds the obstacles that show in the catalog. Only an attempt shows the right to replicate: see [`of_refusal`].
pub(crate) async fn judge(db: &mut Connection, tables: &[Table]) -> Result<Verdict, Error> {
    let oids = Vec::from_iter(tables.iter().map(|table| table.oid.to_string())).join(",");
    let sql = format!(
        "{PREAMBLE} SELECT quote_ident(current_user),
            (SELECT string_agg(id::text, ' ') FROM unnest('{{{oids}}}'::oid[]) id WHERE row_security_active(id)),
            current_setting('wal_level'), pg_is_in_recovery(), {IS_SYNCHRONOUS},
            {IS_DISTRIBUTED},
            (SELECT count(*) FROM pg_replication_slots) >= current_setting('max_replication_slots')::int"
    );
    let [role, filtered, settings @ ..] = db.query_one::<7>(&sql).await?;
    let mut verdict = Verdict {
        refusals: Vec::new(),
        of_server: from_settings(settings),
        of_tables: Vec::new(),
    };
    let edits = if tables.iter().any(|table| table.publication.is_none()) {
        edits(db).await?
    } else {
        Vec::new()
    };
    for table in tables {
        let name = &table.name;
        if filtered.split(' ').any(|oid| oid.parse() == Ok(table.oid)) {
            verdict.refusals.push(Obstacle::new(
                format!("row-level security applies to table {name}"),
                format!("run `ALTER ROLE {role} BYPASSRLS`, which shows all rows to that role, or follow as another role"),
            ));
        }
        if let Some(obstacle) = &table.obstacle {
            verdict.of_tables.push(obstacle.clone());
        } else if table.publication.is_none() {
            let edit = edits.iter().find(|edit| edit.table == *name);
            let missing =
                || Obstacle::new(format!("table {name} has no publication"), install(name));
            verdict
                .of_tables
                .push(edit.map_or_else(missing, Edit::obstacle));
        }
    }
    Ok(verdict)
}

/// The numbers of free WAL senders, of free slots, and of senders without a slot, unless an operator has revoked the views.
async fn count_free(db: &mut Connection) -> Result<Option<[i64; 3]>, Error> {
    let sql = format!(
        "{PREAMBLE} SELECT current_setting('max_wal_senders')::int - (SELECT count(*) FROM pg_stat_replication),
            current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots),
            (SELECT count(*) FROM pg_stat_replication WHERE NOT EXISTS (SELECT FROM pg_replication_slots WHERE active_pid = pid))"
    );
    match db.query_one(&sql).await {
        Ok([senders, slots, slotless]) => Ok(Some([
            number(&senders)?,
            number(&slots)?,
            number(&slotless)?,
        ])),
        Err(error) if error.is_refusal() => Ok(None),
        Err(error) => Err(error),
    }
}

/// Whether a backup could still start after this many more WAL senders, if each sender takes a slot.
pub(crate) async fn leaves_backup_reserve(db: &mut Connection, more: i64) -> Result<bool, Error> {
    let Some([senders, slots, slotless]) = count_free(db).await? else {
        return Ok(false);
    };
    Ok(senders.min(slots - slotless) - more >= FOR_BACKUPS)
}

/// Warns if this follower's slot, or the next one's, is among the last that the server has.
pub(crate) async fn warn_if_scarce(db: &mut Connection) -> Result<(), Error> {
    if let Some([senders, slots, _]) = count_free(db).await?
        && senders.min(slots) <= FOR_BACKUPS
    {
        warn_once(&format!(
            "the server is running out of WAL senders or slots (free senders: {senders}, free slots: {slots}). \
             pg_basebackup needs two senders and a slot: {MORE_SLOTS}"
        ));
    }
    Ok(())
}

fn install(table: &Name) -> String {
    let mut argument = table.to_string();
    if argument.contains('"') {
        argument = format!("'{}'", argument.replace('\'', r"'\''"));
    }
    format!("as the table's owner, run `kvwatch install URL --table {argument}`")
}

/// One of our publications that somebody has made useless for a table.
pub(crate) struct Edit {
    pub(crate) table: Name,
    /// The name, with SQL's quoting.
    pub(crate) publication: String,
    effect: String,
}

impl Edit {
    pub(crate) fn obstacle(&self) -> Obstacle {
        let Self {
            table,
            publication,
            effect,
        } = self;
        Obstacle::new(
            format!("publication {publication} of table {table} was edited, and {effect}"),
            format!("undo that, or, {}", install(table)),
        )
    }
}

pub(crate) async fn edits(db: &mut Connection) -> Result<Vec<Edit>, Error> {
    let sql = format!(
        "{PREAMBLE} SELECT * FROM (SELECT nspname, relname, quote_ident(pubname), CASE
            WHEN prqual IS NOT NULL THEN 'has a row filter, which followers do not apply'
            WHEN NOT (pubinsert AND pubupdate AND pubdelete AND pubtruncate)
                THEN 'does not publish all of insert, update, delete and truncate'
            WHEN NOT pubviaroot THEN 'lacks publish_via_partition_root'
            WHEN count(*) OVER (PARTITION BY p.oid) > 1
                OR EXISTS(SELECT FROM pg_publication_namespace WHERE pnpubid = p.oid) THEN 'has other tables too'
            END AS effect
            FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
            JOIN pg_class c ON c.oid = prrelid JOIN pg_namespace n ON n.oid = relnamespace
            WHERE starts_with(pubname, '{PREFIX}')
        ) ours WHERE effect IS NOT NULL ORDER BY 1, 2, 3"
    );
    let edit = |[schema, table, publication, effect]: [String; 4]| Edit {
        table: Name { schema, table },
        publication,
        effect,
    };
    Ok(db.query(&sql).await?.into_iter().map(edit).collect())
}

/// Adds the reason for polling to an exceeded limit, if the follower has lost a slot with a higher limit.
pub(crate) fn explain_limit(error: Error, obstacle: &Obstacle, lost_slot: bool) -> Error {
    match error {
        Error::TooLarge { table, limit } if lost_slot => Error::TooLargeToPoll {
            table,
            limit,
            obstacle: obstacle.clone(),
        },
        other => other,
    }
}

fn from_settings(settings: [String; 5]) -> Vec<Obstacle> {
    let [level, is_standby, is_synchronous, is_distributed, is_full] = settings;
    let obstacles = [
        (
            is_distributed == "t",
            "the server is Citus or YugabyteDB, which has no single log",
            "keep polling",
        ),
        (
            is_standby == "t",
            "the server is a standby",
            "connect to the primary",
        ),
        (
            level != "logical",
            &*format!("wal_level is {level}"),
            "run `ALTER SYSTEM SET wal_level = logical` and restart the server, or enable logical replication at \
             your provider",
        ),
        (
            is_synchronous == "t",
            "synchronous_standby_names would count this follower as a standby",
            "list the real standbys there by name",
        ),
        (
            is_full == "t",
            "all replication slots are in use",
            MORE_SLOTS,
        ),
    ];
    let found = obstacles.into_iter().filter(|(applies, ..)| *applies);
    found
        .map(|(_, cause, remedy)| Obstacle::new(cause, remedy))
        .collect()
}

/// Like [`of_refusal`], for a caller that cannot poll instead.
pub(crate) fn no_slot(error: Error, user: &str) -> Error {
    match of_refusal(error, user) {
        Ok(obstacle) => Error::NoSlot(obstacle),
        Err(outage) => outage,
    }
}

/// Turns the server's refusal of a replication connection or a slot into an obstacle. An outage stays an error.
pub(crate) fn of_refusal(error: Error, user: &str) -> Result<Obstacle, Error> {
    let Error::Server { code, message } = &error else {
        return Err(error);
    };
    let remedy = match &**code {
        // The server shuts down, starts, or has cancelled the statement.
        outage if outage.starts_with("57") => return Err(error),
        "42501" => format!(
            "run `ALTER ROLE {} REPLICATION`, or grant your provider's replication role",
            escape_identifier(user)
        ),
        "53300" | "53400" => MORE_SLOTS.to_owned(),
        DISK_FULL => "free some space on the server's disk".to_owned(),
        // The server lacks another resource, or its operating system reports an error.
        other if other.starts_with("53") || other.starts_with("58") => {
            "check the server's log".to_owned()
        }
        _ => "connect to the server directly, without a pooler".to_owned(),
    };
    Ok(Obstacle::new(
        format!("the server refuses replication ({message})"),
        remedy,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_disk_is_one_obstacle_without_a_pooler() {
        for (code, path, remedy) in [
            (DISK_FULL, "pg_replslot/kvwatch_#.tmp/state.tmp", "space"),
            ("58030", "base/pgsql_tmp/pgsql_tmp#.0", "log"),
        ] {
            let [first, second] = ["1", "2"].map(|attempt| {
                let message =
                    format!("could not write to file \"{path}\": reason").replace('#', attempt);
                of_refusal(Error::from_server(code.to_owned(), message), "app").unwrap()
            });
            assert_eq!(first, second);
            assert!(first.cause.contains("/...\": reason"), "{first}");
            assert!(first.remedy.contains(remedy), "{first}");
        }
    }
}
