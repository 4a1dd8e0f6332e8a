//! The rows that a `REPLACE` may delete: one lookup for each unique index.
//!
//! The lookups run in `BEFORE` triggers. There, `NEW` is not yet the row that SQLite will write: it lacks an automatic
//! rowid, defaults that replace NULL, and reliable generated columns. The lookups compute these.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::capture::cascades::Cascades;
use crate::capture::definitions::{Definition, Definitions};
use crate::capture::schema::{
    Column, ROWID_NAMES, Table, Term, index_terms, literal, query, quote,
};
use crate::capture::tokens::{Token, list, print, tokenize};

/// Functions that accept every value.
const TOTAL: [&str; 7] = [
    "lower", "upper", "trim", "coalesce", "ifnull", "substr", "length",
];

/// The conditions under which row `o` is in the way of the new row, for one unique index.
#[derive(Debug)]
pub(crate) struct Lookup {
    /// An update needs only the first. A second one is for inserts with an automatic rowid.
    pub(crate) conditions: Vec<String>,
    /// The first term of an index on an expression, with its collation.
    order: Option<String>,
    /// A `LIMIT` with the [`check`] of the index, or nothing.
    limit: String,
    /// Only updates of these columns touch the index. Others must not need its functions and collations.
    pub(crate) columns: BTreeSet<String>,
}

impl Lookup {
    /// The subquery for a column of the row that meets one of the conditions.
    pub(crate) fn select(&self, column: &str, table: &str, condition: &str) -> String {
        let from = format!("FROM {table} o WHERE {condition}");
        let limit = &self.limit;
        match &self.order {
            // No hint favors the index on an expression, but only that index has this order. The term is a result
            // column, because in SQLite 3.40 a name in `ORDER BY` does not find the spare table of an outer query.
            Some(term) => format!(
                "(SELECT kvwatch FROM (SELECT {column} kvwatch,{term} {from} ORDER BY 2{limit}))"
            ),
            None => format!("(SELECT {column} {from}{limit})"),
        }
    }
}

/// How a `REPLACE` may delete rows of a table.
#[derive(Debug)]
pub(crate) struct Conflicts {
    pub(crate) lookups: Vec<Lookup>,
    /// The [`check`] of the index that finds a row by its key.
    pub(crate) key_check: Option<String>,
    /// The quoted names of the columns that lookups read, and that are not watched. Migrations may drop them.
    pub(crate) unwatched: Vec<String>,
    /// Triggers or foreign keys may change the table in the middle of a change of it.
    pub(crate) nests: bool,
    /// A `BEFORE` trigger of the user may put rows in the way after the lookups have run.
    pub(crate) writes_before: bool,
    /// A trigger in the action of a foreign key may `FAIL`. SQLite then keeps the change, and skips its `AFTER` triggers.
    pub(crate) cascade_may_fail: bool,
}

impl Conflicts {
    pub(crate) fn of(
        connection: &Connection,
        definitions: &Definitions,
        cascades: &Cascades,
        table: &Table,
    ) -> rusqlite::Result<Self> {
        let sql_of = |name: &str| definitions.get(name).map_or(Ok(""), Definition::sql);
        let tokens = tokenize(sql_of(&table.name)?);
        let new = NewRow::new(connection, table, &tokens)?;
        let unique = "SELECT name FROM pragma_index_list(?1) WHERE \"unique\" ORDER BY name";
        let (mut lookups, mut key_check) = (Vec::new(), None);
        for index in query::<String>(connection, unique, [&table.name], |row| row.get(0))? {
            let sql = sql_of(&index)?;
            let is_key = table.key_index.as_ref() == Some(&index);
            if is_key {
                key_check = check(&index, sql);
            }
            // A row with the same key takes the place of the old one, unless equal keys may differ.
            if !is_key || !table.has_exact_key() {
                let terms = index_terms(connection, &index)?;
                lookups.push(new.lookup(&terms, &tokenize(sql), check(&index, sql)));
            }
        }
        if let Some(rowid) = table.rowid.filter(|_| !table.has_integer_key()) {
            lookups.push(Lookup {
                conditions: vec![format!("o.{rowid}=NEW.{rowid}")],
                order: None,
                limit: String::new(),
                columns: new.rowid_names(),
            });
        }
        let effects = cascades.effects_of(&table.name);
        let unwatched = new.columns.iter().filter(|it| !table.watches(&it.name));
        let unwatched = unwatched.map(|it| quote(&it.name));
        let is_read = |name: &String| lookups.iter().any(|it| it.columns.contains(name));
        Ok(Self {
            unwatched: unwatched.filter(is_read).collect(),
            cascade_may_fail: effects.may_fail,
            writes_before: !lookups.is_empty() && effects.writes_before,
            lookups,
            key_check,
            nests: effects.nests,
        })
    }
}

/// Marks the comparison of an indexed column, so that SQLite prefers the index whatever its statistics say.
pub(crate) fn selective(comparison: &str) -> String {
    format!("likelihood({comparison},0.0)")
}

/// The condition that an index is unchanged. Otherwise a lookup would scan the table for each written row. The
/// index of a constraint has no SQL, and cannot be dropped.
///
/// `sqlite_master` has no index either, so the condition first tries the row that the last start has recorded.
fn check(index: &str, sql: &str) -> Option<String> {
    if sql.is_empty() {
        return None;
    }
    let recorded = literal(&format!("index {index}"));
    let (index, sql) = (literal(index), literal(sql));
    Some(format!(
        "EXISTS(SELECT 1 FROM sqlite_master WHERE rowid=(SELECT value FROM kvwatch_state WHERE name={recorded}) \
         AND sql={sql} UNION ALL SELECT 1 FROM sqlite_master WHERE name={index} AND sql={sql})"
    ))
}

/// The row that SQLite is about to write.
struct NewRow<'a> {
    table: &'a Table,
    columns: Vec<Column>,
    /// The definition of each column.
    definitions: Vec<&'a [Token<'a>]>,
    /// The quoted name of the key, if it is the rowid.
    integer_key: Option<String>,
    /// The rowid that an insert gets if it names none.
    next_rowid: String,
}

impl<'a> NewRow<'a> {
    fn new(
        connection: &Connection,
        table: &'a Table,
        created: &'a [Token<'a>],
    ) -> rusqlite::Result<Self> {
        let mut columns = Column::all(connection, &table.name)?;
        for column in &mut columns {
            let default = column.default.take().filter(|_| column.is_not_null);
            column.default = default.and_then(|sql| default_value(connection, &sql));
        }
        let key = quote(&table.columns[table.keys[0]].name);
        let mut last = format!("ifnull((SELECT max({key}) FROM {}), 0)", quote(&table.name));
        if created.iter().any(|word| word.is("AUTOINCREMENT")) {
            let name = literal(&table.name);
            let used =
                format!("(SELECT seq FROM sqlite_sequence WHERE name = {name} COLLATE NOCASE)");
            last = format!("max({last}, ifnull({used}, 0))");
        }
        Ok(Self {
            table,
            columns,
            definitions: list(created).0,
            integer_key: table.has_integer_key().then_some(key),
            next_rowid: format!("{last} + 1"),
        })
    }

    fn find(&self, name: &str) -> Option<usize> {
        self.columns.iter().position(|it| it.is_called(name))
    }

    /// The columns that an expression may read.
    fn mentioned(&self, tokens: &[Token<'_>]) -> BTreeSet<usize> {
        let is_call = |at: usize| tokens.get(at + 1).is_some_and(|next| next.is("("));
        let names = (0..tokens.len()).filter(|at| !is_call(*at));
        let columns = names.filter_map(|at| self.find(&tokens[at].name()?));
        columns.collect()
    }

    /// The names under which an update sets the rowid.
    fn rowid_names(&self) -> BTreeSet<String> {
        let free = ROWID_NAMES.into_iter().filter(|it| self.find(it).is_none());
        free.map(quote).collect()
    }

    fn is_rowid(&self, column: usize) -> bool {
        self.integer_key == Some(quote(&self.columns[column].name))
    }

    /// An expression of the schema for row `o`. In a schema, a quoted name that no column has is a string. In a trigger,
    /// it is an error for writers that have turned double-quoted strings off.
    fn print(&self, expression: &[Token<'_>]) -> String {
        print(expression, |token| {
            let name = token.name().filter(|it| self.find(it).is_none())?;
            let is_rowid = ROWID_NAMES.iter().any(|it| it.eq_ignore_ascii_case(&name));
            match self.table.rowid.filter(|_| is_rowid) {
                Some(rowid) => Some(format!("o.{rowid}")),
                None => token.is_quoted().then(|| literal(&name)),
            }
        })
    }

    fn lookup(&self, terms: &[Term], created: &[Token<'_>], check: Option<String>) -> Lookup {
        let (written, rest) = list(created);
        let partial = rest.get(1..).unwrap_or_default();
        let condition = |values: &mut Values<'_>| {
            // Only with its condition does SQLite use a partial index.
            let mut equal = Vec::from_iter((!partial.is_empty()).then(|| self.print(partial)));
            for column in self.mentioned(partial) {
                values.column(column);
            }
            for (nth, (name, collation)) in terms.iter().enumerate() {
                let collation = quote(collation);
                equal.push(match name.as_ref().and_then(|name| self.find(name)) {
                    Some(column) => {
                        let (own, new) = (quote(&self.columns[column].name), values.column(column));
                        selective(&format!("({own}) COLLATE {collation} = {new}"))
                    }
                    None => {
                        let term = without_direction(written.get(nth).copied().unwrap_or_default());
                        let guard = if may_fail(term) { partial } else { &[] };
                        // A hint on an expression counts only for a scan, which must not look selective. Old versions
                        // find no index for an expression that `COLLATE` follows.
                        let (own, new) = (self.print(term), values.expression(term, guard));
                        format!("likely({new} COLLATE {collation} = ({own}))")
                    }
                });
            }
            format!("({})", equal.join(") AND ("))
        };
        let mut values = Values::new(self, false);
        let mut conditions = vec![condition(&mut values)];
        if let Some(key) = values.read.iter().find(|it| self.is_rowid(**it)) {
            let key = quote(&self.columns[*key].name);
            let automatic = condition(&mut Values::new(self, true));
            conditions.push(format!("NEW.{key} = -1 AND {automatic}"));
        }
        let mut columns = self.rowid_names();
        columns.extend(values.read.iter().map(|it| quote(&self.columns[*it].name)));
        columns.extend(self.integer_key.clone());
        let order = terms
            .first()
            .filter(|it| it.0.is_none())
            .zip(written.first());
        let order = order.map(|((_, collation), term)| {
            format!(
                "({}) COLLATE {}",
                self.print(without_direction(term)),
                quote(collation)
            )
        });
        let limit = check.map_or(String::new(), |it| format!(" LIMIT {it}"));
        Lookup {
            conditions,
            order,
            limit,
            columns,
        }
    }

    /// Gives a value the affinity and the collation of a column, which decide how it compares. `NEW` has no affinity,
    /// and a subquery has that of its last part.
    fn as_column(&self, nth: usize, value: &str) -> String {
        let (table, name) = (quote(&self.table.name), quote(&self.columns[nth].name));
        let collation = self.definitions.get(nth).and_then(|it| collation(it));
        let collation = collation.unwrap_or("BINARY");
        format!("(SELECT {value} UNION ALL SELECT {name} FROM {table} WHERE 0) COLLATE {collation}")
    }
}

/// Writes values of the new row as SQL, and collects the columns that they read.
struct Values<'a> {
    row: &'a NewRow<'a>,
    has_automatic_rowid: bool,
    read: BTreeSet<usize>,
    /// The generated columns that are being written. A keyword may look like the name of one.
    open: Vec<usize>,
}

impl<'a> Values<'a> {
    fn new(row: &'a NewRow<'a>, has_automatic_rowid: bool) -> Self {
        Self {
            row,
            has_automatic_rowid,
            read: BTreeSet::new(),
            open: Vec::new(),
        }
    }

    fn column(&mut self, nth: usize) -> String {
        self.read.insert(nth);
        let (row, column) = (self.row, &self.row.columns[nth]);
        if let Some(generator) = row.definitions.get(nth).and_then(|it| generator(it))
            && !self.open.contains(&nth)
        {
            self.open.push(nth);
            let value = self.expression(generator, &[]);
            self.open.pop();
            return value;
        }
        let new = format!("NEW.{}", quote(&column.name));
        match &column.default {
            _ if self.has_automatic_rowid && row.is_rowid(nth) => format!("({})", row.next_rowid),
            Some(default) => format!("ifnull({new}, {default})"),
            None => new,
        }
    }

    /// The value of an expression. It is NULL, and not evaluated, for a row that fails the `guard`.
    fn expression(&mut self, expression: &[Token<'_>], guard: &[Token<'_>]) -> String {
        let row = self.row;
        let mut columns = Vec::new();
        for nth in &row.mentioned(expression) | &row.mentioned(guard) {
            let name = quote(&row.columns[nth].name);
            let mut value = self.column(nth);
            // `NEW` is converted already, but a default that replaces a NULL is not.
            if row.columns[nth].default.is_some() {
                value = row.columns[nth].stored(&value);
            }
            if compares(expression) || compares(guard) {
                value = row.as_column(nth, &value);
            }
            columns.push(format!("{value} AS {name}"));
        }
        columns.extend(row.table.rowid.map(|it| format!("NEW.{it} AS {it}")));
        // The list must not be empty. This comes last, because the first column of a name wins.
        columns.push("NULL".to_owned());
        let mut value = row.print(expression);
        if !guard.is_empty() {
            value = format!("CASE WHEN {} THEN {value} END", row.print(guard));
        }
        // The sign removes an affinity, which could keep SQLite from using the index.
        format!("+(SELECT {value} FROM (SELECT {}) o)", columns.join(", "))
    }
}

/// The expression in the definition of a generated column.
fn generator<'a>(definition: &'a [Token<'a>]) -> Option<&'a [Token<'a>]> {
    let is_start = |pair: &[Token<'_>]| pair[0].is("AS") && pair[1].is("(");
    let start = definition.windows(2).position(is_start)?;
    list(&definition[start..]).0.first().copied()
}

/// The collation in the definition of a column, as it is written there.
fn collation<'a>(definition: &[Token<'a>]) -> Option<&'a str> {
    let (mut depth, mut found) = (0, None);
    for pair in definition.windows(2) {
        depth += i32::from(pair[0].is("(")) - i32::from(pair[0].is(")"));
        if depth == 0 && pair[0].is("COLLATE") {
            found = Some(pair[1].text);
        }
    }
    found
}

fn compares(expression: &[Token<'_>]) -> bool {
    let operators = ["=", "<", ">", "IS", "IN", "BETWEEN", "CASE"];
    expression.iter().any(|token| token.is_any(&operators))
}

/// A default as an expression. `None` if it needs a function of the application, which other writers lack.
fn default_value(connection: &Connection, sql: &str) -> Option<String> {
    let tokens = tokenize(sql);
    let value = print(&tokens, |_| None);
    let is_valid = || connection.prepare(&format!("SELECT {value}")).is_ok();
    match &tokens[..] {
        // SQLite takes a name here for a text.
        [word] if word.name().is_some_and(|it| it != word.text) || !is_valid() => {
            word.name().map(|text| literal(&text))
        }
        _ => is_valid().then(|| format!("({value})")),
    }
}

fn without_direction<'a, 't>(term: &'t [Token<'a>]) -> &'t [Token<'a>] {
    match term {
        [rest @ .., last] if last.is_any(&["ASC", "DESC"]) => rest,
        _ => term,
    }
}

/// Whether an expression may raise an error for a row that its partial index leaves out.
fn may_fail(expression: &[Token<'_>]) -> bool {
    expression.windows(2).any(|pair| {
        let is_call = pair[1].is("(") && pair[0].name().is_some();
        is_call && !pair[0].is_any(&TOTAL) || pair[0].is("-") && pair[1].is(">")
    })
}
