//! The triggers that record each change in the transaction of its writer.
//!
//! Other triggers and foreign keys may change a row again before ours run. Each trigger therefore logs the row as
//! the table has it now, and a deletion only if the key is gone now: the last entry of a key is always its state.
//!
//! `REPLACE` deletes rows that are in the way of a unique index, and SQLite fires no trigger for them unless the
//! connection has `recursive_triggers` on. A trigger before the change notes these rows, and one after it logs those
//! that are gone.
//!
//! Every writer parses this SQL, so it uses nothing that old versions of SQLite lack.

use std::collections::BTreeSet;

use crate::conflicts::{Conflicts, Lookup};
use crate::schema::{ROWID_NAMES, Table, Trigger, quote};
use crate::state::{BEGUN, FINISHED, log_columns, log_for};
use crate::tokens::{Token, tokenize};

/// What a log row records, in the lowest bits of its tag. The other bits are the shape of the table.
///
/// An `UPDATE` holds the new and the old row. If their keys differ, the deletion has a log row of its own.
pub(crate) const UPDATE: i64 = 0;
pub(crate) const INSERT: i64 = 1;
/// An update of format 1, which stands for the deletion of an old key too.
pub(crate) const MOVE: i64 = 2;
pub(crate) const DELETE: i64 = 3;
pub(crate) const SHAPE: i64 = 4;

/// Notes that a table keeps beside those of its current change. A skipped row leaves its notes, as no trigger runs
/// after it, and SQL cannot tell them from the notes of an outer change.
const SPARE_NOTES: usize = 32;
/// The same throughout one statement.
const NOW: &str = "julianday('now')";
/// Marks a trigger that logs only chosen columns. It outlasts a tool that drops the tables of this crate.
const CHOSEN: &str = " /* kvwatch chosen columns */";

/// Writes the triggers of one table.
struct Triggers<'a> {
    table: &'a Table,
    conflicts: &'a Conflicts,
    /// The table under the name `o`.
    from: String,
    shape: i64,
}

/// The triggers of a table, in the order of their creation. SQLite runs the newest first.
pub(crate) fn triggers(
    table: &Table,
    conflicts: &Conflicts,
    is_chosen: bool,
    shape: i64,
) -> Vec<Trigger> {
    let writer = Triggers {
        table,
        conflicts,
        from: format!("FROM {} AS o", quote(&table.name)),
        shape,
    };
    let mut insert = writer.log_written(INSERT, &[]);
    if is_chosen {
        insert[0] += CHOSEN;
    }
    let old = writer.row("OLD");
    let is_gone = format!("NOT {}", writer.exists(&old));
    let delete = [log(table, shape, DELETE, &old, "")];
    let keys = table
        .keys
        .iter()
        .map(|key| quote(&table.columns[*key].name));
    let mut unique = keys.chain(ROWID_NAMES.map(quote)).collect();
    let rekey = update_of(&unique);
    let update = writer.log_written(UPDATE, &old);
    let mut triggers = vec![
        writer.trigger("insert", "AFTER INSERT", "", &insert),
        writer.trigger("update", "AFTER UPDATE", "", &update),
        writer.trigger("rekey", &format!("AFTER {rekey}"), &is_gone, &delete),
        writer.trigger("delete", "AFTER DELETE", &is_gone, &delete),
    ];
    if !conflicts.lookups.is_empty() {
        triggers.extend(writer.note_conflicts());
        triggers.extend(writer.log_replaced());
    }
    if conflicts.cascade_may_fail {
        unique.extend(conflicts.lookups.iter().flat_map(|it| it.columns.clone()));
        triggers.extend(writer.bracket("delete", "DELETE"));
        triggers.extend(writer.bracket("update", &update_of(&unique)));
    }
    triggers
}

/// The chosen columns of this trigger for inserts, under the names that they have now. `None` without a choice.
pub(crate) fn chosen_in(sql: &str) -> Option<Vec<String>> {
    sql.contains(CHOSEN).then(|| logged_in(sql))
}

/// The columns that this trigger for inserts logs, under the names that they have now.
pub(crate) fn logged_in(sql: &str) -> Vec<String> {
    let tokens = tokenize(sql);
    let head = tokens.split(|it| it.is("FROM")).next().unwrap_or_default();
    // Only the rowid has no quotes.
    let is_value = |it: &&[Token<'_>]| {
        it[0].is(",") && it[1].is("o") && it[2].is(".") && it[3].text.starts_with('"')
    };
    let values = head.windows(4).filter(is_value);
    values.filter_map(|it| it[3].name()).collect()
}

/// The columns of a row as the log has them: those of the table, and the rowid if only that tells rows with a
/// key of NULL apart.
pub(crate) fn image(table: &Table) -> Vec<String> {
    let columns = table.columns.iter().map(|column| quote(&column.name));
    let rowid = table.rowid.filter(|_| table.has_nullable_key());
    columns.chain(rowid.map(str::to_owned)).collect()
}

/// The statement that logs these values for each row that the clauses in `from` select.
pub(crate) fn log(
    table: &Table,
    shape: i64,
    operation: i64,
    values: &[String],
    from: &str,
) -> String {
    // An event has the name of its table, and the names of the columns with their punctuation.
    let names: usize = table.columns.iter().map(|it| it.name.len() + 4).sum();
    let names = table.name.len() + names * (values.len() / table.columns.len()).max(1);
    format!(
        "INSERT INTO {}(tag, size, {}) SELECT {}, {names} + {}, {} {from}",
        log_for(values.len()),
        log_columns(values.len()).join(", "),
        shape * SHAPE + operation,
        size(values),
        values.join(", ")
    )
}

/// The bytes in these values, as SQL.
pub(crate) fn size(values: &[String]) -> String {
    let bytes = |value: &String| format!("ifnull(length(CAST({value} AS BLOB)), 0)");
    // SQLite limits the depth of an expression.
    let sum = |values: &[String]| values.iter().map(bytes).collect::<Vec<_>>().join(" + ");
    let sums: Vec<String> = values.chunks(45).map(sum).collect();
    format!("({})", sums.join(") + ("))
}

fn update_of(columns: &BTreeSet<String>) -> String {
    let columns: Vec<&str> = columns.iter().map(String::as_str).collect();
    format!("UPDATE OF {}", columns.join(", "))
}

impl Triggers<'_> {
    fn trigger(&self, what: &str, event: &str, when: &str, body: &[String]) -> Trigger {
        let name = format!("kvwatch_{what}_{}", self.table.name);
        let keyword = if when.is_empty() { "" } else { " WHEN " };
        let sql = format!(
            "CREATE TRIGGER {} {event} ON {}{keyword}{when} BEGIN {}; END",
            quote(&name),
            quote(&self.table.name),
            body.join("; ")
        );
        (name, sql)
    }

    /// The columns of a row, each behind this prefix.
    fn row(&self, row: &str) -> Vec<String> {
        let columns = image(self.table).into_iter();
        columns.map(|column| format!("{row}.{column}")).collect()
    }

    /// The columns of a note.
    fn noted(&self) -> Vec<String> {
        let columns = log_columns(image(self.table).len()).into_iter();
        columns.map(|it| format!("kvwatch_notes.{it}")).collect()
    }

    /// Joins a condition for each column of the key. It gets the column of `o`, the value in `row`, and the collation.
    fn each_key(&self, row: &[String], condition: impl Fn(&str, &str, &str) -> String) -> String {
        let (own, table) = (self.row("o"), self.table);
        let conditions = table.keys.iter().enumerate().map(|(nth, key)| {
            let collation = table.key_collations.get(nth).map_or("BINARY", |it| it);
            condition(&own[*key], &row[*key], &quote(collation))
        });
        conditions.collect::<Vec<_>>().join(" AND ")
    }

    /// Whether `o` is stored in the place of `NEW` or `OLD`.
    fn is_at(&self, row: &str) -> String {
        match self.table.rowid {
            Some(rowid) => format!("o.{rowid} = {row}.{rowid}"),
            None => self.each_key(&self.row(row), |own, key, collation| {
                format!("{own} IS {key} COLLATE {collation}")
            }),
        }
    }

    /// Whether the table has a row with exactly the key of this one.
    fn exists(&self, row: &[String]) -> String {
        let exists = |condition: &str| format!("EXISTS (SELECT 1 {} WHERE {condition})", self.from);
        let is_exact = self.table.has_integer_key() || self.table.has_exact_key();
        let has_key = self.each_key(row, |own, key, collation| {
            let is_found = format!("{own} IS {key} COLLATE {collation}");
            if is_exact {
                return is_found;
            }
            // The sign keeps SQLite from putting the value in the place of the column.
            format!(
                "{is_found} AND +{own} IS {key} COLLATE BINARY AND typeof({own}) = typeof({key})"
            )
        });
        let (Some(rowid), Some(at)) = (self.table.rowid, row.get(self.table.columns.len())) else {
            return exists(&has_key);
        };
        format!(
            "CASE WHEN {} THEN {} ELSE {} END",
            self.each_key(row, |_, key, _| format!("{key} NOTNULL")),
            exists(&has_key),
            exists(&format!("o.{rowid} = {at} AND {has_key}"))
        )
    }

    /// Logs the row that was inserted or updated.
    fn log_written(&self, operation: i64, old: &[String]) -> Vec<String> {
        let (values, is_new) = ([&self.row("o"), old].concat(), self.is_at("NEW"));
        let from = format!("{} WHERE {is_new}", self.from);
        let mut body = vec![log(self.table, self.shape, operation, &values, &from)];
        if self.conflicts.writes_before {
            body.extend(self.note(&[is_new]));
        }
        body
    }

    /// The triggers that leave a gap in the log if a change begins and never reaches its `AFTER` triggers.
    fn bracket(&self, what: &str, event: &str) -> [Trigger; 2] {
        let begin = format!("INSERT INTO kvwatch_log(tag) VALUES({BEGUN})");
        let finish = format!(
            "UPDATE kvwatch_log SET tag = {FINISHED} \
             WHERE seq = (SELECT seq FROM kvwatch_log WHERE tag = {BEGUN} ORDER BY seq DESC LIMIT 1)"
        );
        [("begin", "BEFORE", begin), ("finish", "AFTER", finish)].map(|(step, time, sql)| {
            self.trigger(
                &format!("{step}_{what}"),
                &format!("{time} {event}"),
                "",
                &[sql],
            )
        })
    }

    /// Notes the rows that meet one of these conditions.
    fn note(&self, conditions: &[String]) -> Vec<String> {
        let (shape, row) = (self.shape, self.row("o"));
        let forget = format!(
            "DELETE FROM kvwatch_notes WHERE tag = {shape} AND rowid <= (SELECT rowid FROM kvwatch_notes \
             WHERE tag = {shape} ORDER BY rowid DESC LIMIT 1 OFFSET {}) AND {}",
            SPARE_NOTES + self.conflicts.lookups.len(),
            self.exists(&self.noted())
        );
        let columns = log_columns(row.len());
        let values = row.iter().zip(&columns);
        let values: Vec<String> = values.map(|(it, name)| format!("{it} AS {name}")).collect();
        let (columns, values) = (columns.join(", "), values.join(", "));
        let notes = conditions.iter().map(|condition| {
            format!(
                "INSERT INTO kvwatch_notes(tag, time, {columns}) SELECT {shape}, {NOW}, {columns} FROM ({})",
                self.look_up(&values, condition)
            )
        });
        [forget].into_iter().chain(notes).collect()
    }

    /// Selects from the rows that meet a condition. Once an unwatched column is dropped, its name finds an alias.
    fn look_up(&self, values: &str, condition: &str) -> String {
        let alias = |name: &String| format!(", NULL AS {name}");
        let aliases: String = self.conflicts.unwatched.iter().map(alias).collect();
        format!("SELECT {values}{aliases} {} WHERE {condition}", self.from)
    }

    /// The triggers that note the rows in the way of a change.
    fn note_conflicts(&self) -> Vec<Trigger> {
        let trigger = |what: &str, event: &str, conditions: &[String]| {
            let exists = |condition: &String| format!("EXISTS ({})", self.look_up("1", condition));
            let any: Vec<String> = conditions.iter().map(exists).collect();
            self.trigger(what, event, &any.join(" OR "), &self.note(conditions))
        };
        let lookups = self.conflicts.lookups.iter();
        let on_insert: Vec<String> = lookups
            .clone()
            .flat_map(|it| it.on_insert.clone())
            .collect();
        let on_update = |(nth, lookup): (usize, &Lookup)| {
            let other = format!("{} AND NOT ({})", lookup.on_update, self.is_at("OLD"));
            let event = format!("BEFORE {}", update_of(&lookup.columns));
            trigger(&format!("before_update{nth}"), &event, &[other])
        };
        let mut triggers = vec![trigger("before_insert", "BEFORE INSERT", &on_insert)];
        triggers.extend(lookups.enumerate().map(on_update));
        triggers
    }

    /// The triggers that log the noted rows that are gone. A row may be logged twice: readers drop the repetition.
    fn log_replaced(&self) -> [Trigger; 3] {
        let (shape, noted) = (self.shape, self.noted());
        let notes = format!("FROM kvwatch_notes WHERE tag = {shape}");
        let is_gone = format!("NOT {}", self.exists(&noted));
        let gone = format!("{notes} AND {is_gone}");
        let forget = if self.conflicts.nests {
            // An outer change of this statement may still delete the others.
            format!("DELETE {notes} AND (time <> {NOW} OR {is_gone})")
        } else {
            format!("DELETE {notes}")
        };
        let body = [log(self.table, shape, DELETE, &noted, &gone), forget];
        let has_notes = format!("EXISTS (SELECT 1 {notes})");
        ["insert", "update", "delete"].map(|event| {
            let after = format!("AFTER {}", event.to_uppercase());
            self.trigger(&format!("after_{event}"), &after, &has_notes, &body)
        })
    }
}
