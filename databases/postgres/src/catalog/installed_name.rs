//! The name that a table had at its installation, which the comment of its publication keeps.
//!
//! A publication follows a renamed table, but a user's choice of columns follows the name.

use std::collections::HashMap;

use super::name::{Name, PUBLIC};
use super::table::number;
use super::{PREAMBLE, PREFIX};
use crate::connection::wire::Connection;
use crate::error::Error;

const LEAD: &str = "installed as ";

/// A query for the statements that record the names of the tables in this SQL array. An existing comment stays.
pub(crate) fn statements(tables: &str) -> String {
    format!(
        "SELECT concat('COMMENT ON PUBLICATION ', quote_ident(pubname), ' IS ',
            quote_literal(concat('{LEAD}', quote_ident(nspname), '.', quote_ident(relname))))
        FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid
        JOIN pg_class c ON c.oid = prrelid JOIN pg_namespace n ON n.oid = relnamespace
        WHERE starts_with(pubname, '{PREFIX}') AND prrelid = ANY({tables}) AND pg_has_role(pubowner, 'USAGE')
            AND obj_description(p.oid, 'pg_publication') IS NULL"
    )
}

/// Returns the recorded names, by the oids of their tables.
pub(crate) async fn read_all(db: &mut Connection) -> Result<HashMap<u32, Name>, Error> {
    let sql = format!(
        "{PREAMBLE} SELECT prrelid, obj_description(p.oid, 'pg_publication')
        FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid WHERE starts_with(pubname, '{PREFIX}')"
    );
    let mut names = HashMap::new();
    for [oid, comment] in db.query(&sql).await? {
        if let Some(Ok(name)) = comment
            .strip_prefix(LEAD)
            .map(|text| Name::parse(text, PUBLIC))
        {
            names.insert(number(&oid)?, name);
        }
    }
    Ok(names)
}
