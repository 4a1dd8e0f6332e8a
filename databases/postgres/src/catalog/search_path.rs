//! The schemas of tables that were named without one.

use postgres_protocol::escape::escape_literal;

use super::name::{Name, PUBLIC};
use crate::connection::wire::Connection;
use crate::error::Error;

/// Finds the tables that the search path has outside `public`. `path` replaces the path of the session.
///
/// Fails if `public` has a table of the same name. Keys omit that schema, so the name could mean either table.
pub(crate) async fn find(
    db: &mut Connection,
    tables: &[String],
    path: Option<&str>,
) -> Result<Vec<Name>, Error> {
    if tables.is_empty() {
        return Ok(Vec::new());
    }
    if let Some(path) = path.map(escape_literal) {
        let sql = format!("BEGIN; SELECT pg_catalog.set_config('search_path', {path}, true)");
        db.execute(&sql).await?;
    }
    let end = if path.is_some() { "COMMIT" } else { "" };
    let names = Vec::from_iter(tables.iter().map(|table| escape_literal(table))).join(", ");
    // Other users may create objects on this path, so even operators need their schema.
    let sql = format!(
        "SET LOCAL statement_timeout = 0;
        SELECT nspname, relname, pg_catalog.pg_table_is_visible(c.oid) FROM pg_catalog.pg_class c
        JOIN pg_catalog.pg_namespace n ON n.oid OPERATOR(pg_catalog.=) relnamespace
        WHERE relname OPERATOR(pg_catalog.=) ANY(ARRAY[{names}]::pg_catalog.name[]); {end}"
    );
    let mut in_public = Vec::new();
    let mut found = Vec::new();
    for [schema, table, is_visible] in db.query(&sql).await? {
        if schema == PUBLIC {
            in_public.push(table);
        } else if is_visible == "t" {
            found.push(Name { schema, table });
        }
    }
    if let Some(name) = found.iter().find(|name| in_public.contains(&name.table)) {
        let bare = Name {
            schema: PUBLIC.to_owned(),
            table: name.table.clone(),
        };
        return Err(Error::invalid(format!(
            "table {bare} is ambiguous, because search_path finds {name}, and public.{bare} exists too: name the table with its schema"
        )));
    }
    Ok(found)
}
