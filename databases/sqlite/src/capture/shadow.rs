//! Shadow tables, in which virtual tables keep their data.
//!
//! A trigger on such a table opens a savepoint in the middle of the module's own write, which can crash the application.
//! SQLite recognizes them only if the connection has the module, so this goes by their names: that of the virtual table,
//! an underscore, and a suffix.

use crate::capture::definitions::{Definitions, Kind};
use crate::capture::tokens::{Token, list, tokenize};
use crate::error::Error;

pub(crate) fn is_shadow(definitions: &Definitions, table: &str) -> bool {
    let table = table.to_ascii_lowercase();
    table.match_indices('_').any(|(at, _)| {
        let owner = definitions.find(Kind::VirtualTable, &table[..at]);
        owner.is_some_and(|owner| may_own(&owner.lossy_sql(), &table[at + 1..]))
    })
}

/// Fails for a shadow table.
pub(crate) fn refuse(definitions: &Definitions, table: &str) -> Result<(), Error> {
    if is_shadow(definitions, table) {
        return Err(Error::NotATable {
            table: table.to_owned(),
            kind: "a shadow table of a virtual table",
        });
    }
    Ok(())
}

/// Whether the virtual table that `sql` creates may have a shadow table with this suffix.
fn may_own(sql: &str, suffix: &str) -> bool {
    let tokens = tokenize(sql);
    let module = tokens.iter().skip_while(|token| !token.is("USING")).nth(1);
    let module = module.and_then(Token::name).unwrap_or_default();
    let names_content = |option: &&[Token<'_>]| matches!(option, [key, sign, ..] if key.is("content") && sign.is("="));
    let suffixes: &[&str] = match &*module.to_ascii_lowercase() {
        // The application owns external content, whatever its name.
        "fts4" | "fts5" if suffix == "content" => {
            let stores_some = tokens.iter().any(|token| token.is("contentless_unindexed"));
            return stores_some || !list(&tokens).0.iter().any(names_content);
        }
        "fts3" | "fts4" => &["content", "docsize", "segdir", "segments", "stat"],
        "fts5" => &["config", "data", "docsize", "idx"],
        "rtree" | "rtree_i32" | "geopoly" => &["node", "parent", "rowid"],
        "fts3tokenize" | "fts4aux" | "fts5vocab" | "dbstat" | "csv" => &[],
        _ => return true,
    };
    suffixes.contains(&suffix)
}
