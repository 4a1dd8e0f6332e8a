//! Installing and removing publications.

use postgres_protocol::escape::escape_identifier;

use crate::catalog::name::Name;
use crate::catalog::table::{Table, describe_all, publications};
use crate::catalog::{PREAMBLE, installed_name, obstacles, random_name};
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{Error, OWNED_BY, Obstacle};
use crate::plan::Plan;

/// Long enough for PostgreSQL to cancel an autovacuum that holds the table.
pub(crate) const LOCK_TIMEOUT: &str = "SET LOCAL lock_timeout = '5s';";

pub(crate) async fn install(plan: Plan) -> Result<(), Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let plan = plan.resolve(&mut db).await?;
    let tables = describe_all(&mut db, &plan.tables, &[]).await?;
    tables.iter().for_each(Table::warn_of_rival_key);
    if let Some(obstacle) = tables.iter().find_map(|it| it.obstacle.clone()) {
        return Err(Error::NoSlot(obstacle));
    }
    let options = publication_options(&db);
    for table in tables.iter().filter(|table| table.publication.is_none()) {
        let sql = format!(
            "CREATE PUBLICATION {} FOR TABLE {} WITH ({options})",
            random_name(),
            table.name.sql()
        );
        publish(&mut db, table, &sql).await?;
    }
    let oids = Vec::from_iter(tables.iter().map(|table| table.oid.to_string())).join(",");
    let comments = installed_name::statements(&format!("'{{{oids}}}'"));
    for [comment] in db.query(&format!("{PREAMBLE} {comments}")).await? {
        db.execute(&format!("{LOCK_TIMEOUT} {comment}")).await?;
    }
    Ok(())
}

pub(crate) fn publication_options(db: &Connection) -> &'static str {
    // From 18 on, a full replica identity allows no writes unless the publication has the generated columns.
    if db.version >= 18 {
        "publish_via_partition_root, publish_generated_columns = stored"
    } else {
        "publish_via_partition_root"
    }
}

/// Runs a statement that publishes a table, unless the application could then no longer update or delete.
///
/// A transaction for each table holds no lock while it waits for the next table, so it deadlocks no migration.
pub(crate) async fn publish(
    db: &mut Connection,
    table: &Table,
    statement: &str,
) -> Result<(), Error> {
    let name = table.name.sql();
    // A failure of the planning undoes the statement.
    let sql = format!(
        "{PREAMBLE} {LOCK_TIMEOUT} {statement}; SET LOCAL lock_timeout = '10ms'; EXPLAIN DELETE FROM {name}"
    );
    db.execute(&sql).await.map_err(|error| match error {
        Error::Server { code, message } if code == "42P10" || code == "55000" => {
            Error::NoSlot(Obstacle::new(
                format!("a publication would make writes fail ({message})"),
                format!(
                    "run `ALTER TABLE {name} REPLICA IDENTITY {}`, also for each partition",
                    table.safe_identity()
                ),
            ))
        }
        other => other,
    })
}

/// One of our publications.
pub(crate) struct Publication {
    name: String,
    owner: String,
    /// `None` if it was dropped.
    pub(crate) table: Option<Name>,
}

pub(crate) async fn installed(db: &mut Connection) -> Result<Vec<Publication>, Error> {
    let sql = format!(
        "{PREAMBLE} SELECT pubname, p.pubowner::regrole, nspname, relname
        FROM ({}) ours JOIN pg_publication p USING (pubname) LEFT JOIN pg_class c ON c.oid = prrelid
        LEFT JOIN pg_namespace n ON n.oid = relnamespace ORDER BY nspname, relname",
        publications()
    );
    let publication = |[name, owner, schema, table]: [String; 4]| Publication {
        name,
        owner,
        table: (!table.is_empty()).then_some(Name { schema, table }),
    };
    Ok(db.query(&sql).await?.into_iter().map(publication).collect())
}

pub(crate) async fn remove(plan: Plan) -> Result<Vec<String>, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let chosen = plan.resolve(&mut db).await?.tables;
    let is_chosen = |table: Option<&Name>| {
        chosen.is_empty() || chosen.iter().any(|choice| Some(&choice.name) == table)
    };
    let mut removed = Vec::new();
    for Publication { name, owner, table } in installed(&mut db).await? {
        if !is_chosen(table.as_ref()) {
            continue;
        }
        let sql = format!(
            "{LOCK_TIMEOUT} DROP PUBLICATION IF EXISTS {}",
            escape_identifier(&name)
        );
        db.execute(&sql).await.map_err(|error| match error {
            Error::Server { code, message } if code == "42501" => {
                let message = format!("{message}{OWNED_BY}{owner}");
                Error::Server { code, message }
            }
            other => other,
        })?;
        removed.extend(table.as_ref().map(Name::in_keys));
    }
    // Whoever has added tables to a publication may have another subscriber for it.
    for edit in obstacles::edits(&mut db).await? {
        if is_chosen(Some(&edit.table)) {
            tracing::warn!(
                "table {0} stays in publication {1}, which has other tables too: run `ALTER PUBLICATION {1} DROP TABLE {2}`",
                edit.table,
                edit.publication,
                edit.table.sql()
            );
        }
    }
    removed.dedup();
    Ok(removed)
}
