//! Random statements that change rows.

use crate::history::Generator;

/// Few values, so that rows conflict often.
const COMMON: &[&str] = &["1", "2", "3", "4", "5", "6", "'a'", "'b'", "NULL"];
/// Values that equal a common one under some collation or affinity, and values with an unusual encoding.
const RARE: &[&str] = &[
    "'A'",
    "'a '",
    "'B'",
    "'1'",
    "1.0",
    "2.0",
    "2.5",
    "0",
    "-1",
    "''",
    "x'61'",
    "x''",
    "'a,b/%'",
    "9e999",
    "9007199254740993",
    "CAST(x'ff' AS TEXT)",
];
const OR: &[&str] = &[
    " OR REPLACE",
    " OR REPLACE",
    " OR REPLACE",
    " OR IGNORE",
    " OR FAIL",
    " OR ROLLBACK",
];

impl Generator {
    /// Adds a statement, or a transaction of several.
    pub(crate) fn write(&mut self) {
        if self.chance(85) || !self.scratch.is_autocommit() {
            return self.statements(1);
        }
        self.transaction(|this| {
            this.statements(2);
            if this.chance(40) && !this.scratch.is_autocommit() {
                this.sql("SAVEPOINT s");
                this.statements(2);
                let end = this.pick(&["ROLLBACK TO s", "RELEASE s"]);
                this.sql(end);
            }
            this.statements(1);
        });
    }

    pub(crate) fn statements(&mut self, count: usize) {
        for _ in 0..count {
            let table = self.table();
            let statement = self.statement(table);
            self.sql(statement);
        }
    }

    pub(crate) fn statement(&mut self, table: &str) -> String {
        let statement = match self.rng.u8(..20) {
            0..9 => self.insert(table),
            9 => {
                let (or, from, filter) = (self.maybe(80, OR), self.table(), self.filter());
                format!(
                    "INSERT{or} INTO {table}(k, a, b) SELECT a, b, k FROM {from}{filter} ORDER BY k LIMIT 3"
                )
            }
            10..17 => self.update(table),
            _ => format!("DELETE FROM {table}{}", self.filter()),
        };
        statement + self.maybe(20, &[" RETURNING *", " RETURNING k, n"])
    }

    pub(crate) fn value(&mut self) -> &'static str {
        let values = if self.chance(75) { COMMON } else { RARE };
        self.pick(values)
    }

    pub(crate) fn insert(&mut self, table: &str) -> String {
        let or = self.maybe(60, OR);
        if self.chance(3) {
            return format!("INSERT{or} INTO {table} DEFAULT VALUES");
        }
        let mut columns = self.columns(table, "hidden = 0 AND name <> 'n'");
        columns.retain(|_| self.chance(88));
        if columns.is_empty() || self.chance(3) {
            columns.push("rowid".to_owned());
        }
        let mut rows = Vec::new();
        for _ in 0..self.pick(&[1, 1, 2, 3]) {
            let values: Vec<_> = columns.iter().map(|_| self.value()).collect();
            rows.push(format!("({})", values.join(", ")));
        }
        let upsert = self.maybe(
            20,
            &[
                " ON CONFLICT DO NOTHING",
                " ON CONFLICT DO UPDATE SET a = excluded.a",
                " ON CONFLICT DO UPDATE SET k = excluded.k, b = excluded.b",
                " ON CONFLICT DO UPDATE SET n = n + 1 WHERE b IS NOT excluded.b",
            ],
        );
        format!(
            "INSERT{or} INTO {table}({}) VALUES{}{upsert}",
            columns.join(", "),
            rows.join(", ")
        )
    }

    fn update(&mut self, table: &str) -> String {
        if self.chance(10) {
            // Every row collides with every other, in whichever index covers the columns.
            let (a, b) = (self.value(), self.value());
            return format!("UPDATE OR REPLACE {table} SET a = {a}, b = {b}");
        }
        let mut assignments = Vec::new();
        for _ in 0..self.pick(&[1, 1, 2]) {
            let column = if self.chance(4) {
                "rowid".to_owned()
            } else {
                self.column(table)
            };
            let value = match self.rng.u8(..10) {
                0 => format!("{column} + 1"),
                1 => format!("upper({column})"),
                2 => self.column(table),
                _ => self.value().to_owned(),
            };
            assignments.push(format!("{column} = {value}"));
        }
        let (or, filter) = (self.maybe(60, OR), self.filter());
        format!("UPDATE{or} {table} SET {}{filter}", assignments.join(", "))
    }

    fn filter(&mut self) -> String {
        if self.chance(15) {
            return String::new();
        }
        let (column, operator) = (
            self.pick(&["k", "k", "a", "b"]),
            self.pick(&["IS", "=", "<", ">="]),
        );
        format!(" WHERE {column} {operator} {}", self.value())
    }
}
