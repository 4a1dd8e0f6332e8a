//! The report on a database.

use crate::catalog::choice::{Choice, Columns};
use crate::catalog::name::Name;
use crate::catalog::table::{Keyless, Table, describe_all, describe_each, number, publications};
use crate::catalog::{PREAMBLE, PREFIX, installed_name, obstacles};
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};
use crate::follow::slot;
use crate::plan::Plan;
use crate::upkeep::installed;

/// How a follower with this connection string would follow the tables: from [`Watched::status`](crate::Watched::status).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The server and the database, as a URL without the password.
    pub database: String,
    /// Everything that keeps a follower from using a slot, and each publication that makes writes fail. If there is
    /// none, a follower gets each commit.
    pub obstacles: Vec<Obstacle>,
    /// The tables that were named, or else all installed ones.
    pub tables: Vec<TableReport>,
    /// The number of followers that have a slot in this database now.
    pub followers: usize,
    /// How a follower of [`tables`](Self::tables) would get their changes, if their rows fit its limit.
    pub mode: Mode,
}

/// The outcome that a [`Report`] predicts. Unless that is a slot, its first obstacle is the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mode {
    /// The follower gets each commit through a replication slot.
    Slot,
    /// The follower must [poll](crate::Watched::or_poll).
    Polling,
    /// The follower gets nothing, because the role may not read all rows.
    Refused,
}

/// A table in a [`Report`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct TableReport {
    /// The name in keys, for [`table`](crate::table).
    pub name: String,
    /// The columns that events would carry.
    pub columns: Vec<String>,
    /// The publication that a follower would use.
    pub publication: Option<String>,
    /// The statement that lets a role read exactly these columns. Append the role.
    pub grant: String,
    /// The name in keys under which the table was installed, if a migration has renamed it since.
    pub former_name: Option<String>,
}

/// The chosen tables, or else all, whose publication makes writes fail since a migration.
///
/// It reads the catalog, because planning a write needs a lock and the right to write. A column list must
/// contain the replica identity, and a row filter may use no other column.
async fn failing_writes(db: &mut Connection, chosen: &[Choice]) -> Result<Vec<Obstacle>, Error> {
    let publications = publications();
    let version = db.version;
    let sql = format!(
        "{PREAMBLE} WITH RECURSIVE tree(root, oid, has_stored, has_list, misses_key) AS (
            SELECT r.prrelid, r.prrelid, to_jsonb(p) ->> 'pubgencols' = 's', r.prattrs IS NOT NULL,
                NOT conkey <@ r.prattrs::int2[] OR NOT conkey @> ARRAY(
                    SELECT used[1]::int2 FROM regexp_matches(r.prqual::text, ':varattno ([0-9]+)', 'g') used)
            FROM ({publications}) ours JOIN pg_publication p USING (pubname)
            JOIN pg_publication_rel r ON r.prpubid = p.oid
            LEFT JOIN pg_constraint ON conrelid = r.prrelid AND contype = 'p'
            UNION SELECT root, inhrelid, has_stored, has_list, misses_key FROM pg_inherits JOIN tree ON inhparent = tree.oid
        ) SELECT DISTINCT nspname, r.relname FROM tree JOIN pg_class c USING (oid)
            JOIN pg_class r ON r.oid = root JOIN pg_namespace n ON n.oid = r.relnamespace
        WHERE c.relkind = 'r' AND (c.oid = root OR c.relispartition) AND CASE c.relreplident
            WHEN 'f' THEN has_list OR {version} >= 18 AND EXISTS(SELECT FROM pg_attribute WHERE attrelid = c.oid
                AND NOT attisdropped AND (attgenerated = 'v' OR attgenerated = 's' AND NOT has_stored))
            ELSE c.relreplident = 'd' AND misses_key
                OR NOT EXISTS(SELECT FROM pg_index WHERE indrelid = c.oid AND indimmediate AND indisvalid
                AND (c.relreplident = 'd' AND indisprimary OR c.relreplident = 'i' AND indisreplident))
        END ORDER BY 1, 2"
    );
    let names = db
        .query(&sql)
        .await?
        .into_iter()
        .map(|[schema, table]| Name { schema, table });
    let obstacle = |name| {
        Obstacle::new(
            format!(
                "updates and deletes of table {name} fail, since its replica identity does not suit its publication"
            ),
            "as the table's owner, run `kvwatch remove` for it",
        )
    };
    let is_chosen =
        |name: &Name| chosen.is_empty() || chosen.iter().any(|choice| choice.name == *name);
    Ok(names.filter(is_chosen).map(obstacle).collect())
}

/// Describes the installed tables. One that cannot be followed becomes an obstacle, and does not hide the others.
async fn describe_installed(db: &mut Connection) -> Result<(Vec<Table>, Vec<Obstacle>), Error> {
    let names = installed(db)
        .await?
        .into_iter()
        .filter_map(|publication| publication.table);
    let mut choices = Vec::from_iter(names.map(|name| Choice {
        name,
        columns: Columns::All,
    }));
    choices.dedup_by(|one, other| one.name == other.name);
    let mut tables = Vec::new();
    let mut skipped = Vec::new();
    for described in describe_each(db, &choices, &[], Keyless::Never).await? {
        match described {
            Ok(table) => tables.push(table),
            Err(Error::Table { table, reason }) => skipped.push(Obstacle::new(
                format!("table {table} cannot be watched"),
                reason,
            )),
            Err(Error::NotGranted { table, grant, .. }) => skipped.push(Obstacle::new(
                format!("the role may not read table {table}"),
                format!("run `{grant}`"),
            )),
            Err(other) => return Err(other),
        }
    }
    // A publication with several tables installs none of them.
    for edit in obstacles::edits(db).await? {
        if !choices.iter().any(|choice| choice.name == edit.table) {
            skipped.push(edit.obstacle());
        }
    }
    Ok((tables, skipped))
}

pub(crate) async fn status(plan: Plan) -> Result<Report, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let plan = plan.resolve(&mut db).await?;
    let sql = format!(
        "{PREAMBLE} SELECT count(*) FROM pg_replication_slots
        WHERE starts_with(slot_name, '{PREFIX}') AND database = current_database()"
    );
    let [followers] = db.query_one(&sql).await?;
    let failing = failing_writes(&mut db, &plan.tables).await?;
    let (tables, skipped) = if plan.tables.is_empty() {
        describe_installed(&mut db).await?
    } else {
        let mut described = describe_all(&mut db, &plan.tables, &[]).await;
        if let Err(Error::Table { reason, .. }) = &mut described {
            reason.extend(failing.iter().map(|obstacle| format!(". Also, {obstacle}")));
        }
        (described?, Vec::new())
    };
    let mut verdict = obstacles::judge(&mut db, &tables).await?;
    if let Err(error) = slot::connect(&plan.config, &db).await {
        verdict
            .of_server
            .push(obstacles::of_refusal(error, &plan.config.user)?);
    }
    let mode = match verdict.decide() {
        Ok(None) => Mode::Slot,
        Ok(Some(_)) => Mode::Polling,
        Err(_) => Mode::Refused,
    };
    let installed_names = installed_name::read_all(&mut db).await?;
    let report = |table: Table| TableReport {
        former_name: installed_names
            .get(&table.oid)
            .filter(|name| **name != table.name)
            .map(Name::in_keys),
        name: table.name.in_keys(),
        grant: format!(
            "GRANT SELECT ({}) ON {} TO",
            table.column_list(),
            table.name.sql()
        ),
        columns: table
            .columns
            .into_iter()
            .map(|column| column.name)
            .collect(),
        publication: table.publication,
    };
    Ok(Report {
        database: format!("{:?}", plan.config),
        obstacles: [verdict.into_obstacles(), skipped, failing].concat(),
        mode,
        tables: tables.into_iter().map(report).collect(),
        followers: number(&followers)?,
    })
}
