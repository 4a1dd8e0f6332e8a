//! Each form of a statement that changes rows: the mirror is the table.

use super::*;

/// Runs each statement, and compares the mirror with the table after it: with REPLACE as SQLite does it by default,
/// and with triggers for the rows that it deletes.
pub(crate) fn check(schema: &str, table: &str, key: &[&str], statements: &[&str]) {
    for recursive in ["OFF", "ON"] {
        let database = Database::new(schema);
        let mut mirrored = Mirrored::new(&database, &[table]);
        mirrored.check(table, key, "the start");
        let writer = database.connect();
        let pragmas = format!("PRAGMA recursive_triggers = {recursive}; PRAGMA foreign_keys = ON");
        writer.execute_batch(&pragmas).unwrap();
        for statement in statements {
            writer.execute_batch(statement).unwrap();
            let after = format!("{statement} (recursive_triggers {recursive})");
            mirrored.check(table, key, &after);
        }
    }
}

#[test]
fn inserts_updates_and_deletes() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, v); INSERT INTO t VALUES('old', 1)",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES('a', 1), ('b', 2), ('c', 3)",
            "UPDATE t SET v = v + 1 WHERE k <> 'a'",
            "UPDATE t SET k = k || '/x'",
            "DELETE FROM t WHERE k = 'a/x'",
            "INSERT INTO t SELECT k || '2', v FROM t",
            "BEGIN; INSERT INTO t VALUES('gone', 1); ROLLBACK",
            "BEGIN; SAVEPOINT s; INSERT INTO t VALUES('no', 1); ROLLBACK TO s; INSERT INTO t VALUES('yes', 1); COMMIT",
            "DELETE FROM t",
        ],
    );
}

#[test]
fn upserts() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, u UNIQUE, v)",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES('a', 1, 1) ON CONFLICT DO NOTHING",
            "INSERT INTO t VALUES('a', 1, 2) ON CONFLICT(k) DO UPDATE SET v = excluded.v",
            "INSERT INTO t VALUES('b', 1, 3) ON CONFLICT(u) DO UPDATE SET v = excluded.v",
            "INSERT INTO t VALUES('b', 1, 4) ON CONFLICT(u) DO UPDATE SET k = excluded.k",
            "INSERT INTO t VALUES('b', 9, 9), ('c', 3, 3) ON CONFLICT DO NOTHING",
            "INSERT OR IGNORE INTO t VALUES('d', 3, 4), ('e', 5, 5)",
            "DELETE FROM t WHERE u = 3",
            "INSERT OR IGNORE INTO t VALUES('d', 3, 4)",
        ],
    );
}

#[test]
fn replace_deletes_rows_in_the_way() {
    check(
        "CREATE TABLE t(k INTEGER PRIMARY KEY, u UNIQUE, w TEXT COLLATE NOCASE, v, UNIQUE(w, v)); \
         INSERT INTO t VALUES(1, 1, 'a', 1), (2, 2, 'b', 2), (3, 3, 'c', 3), (4, 4, 'd', 4), (5, 5, 'e', 5)",
        "t",
        &["k"],
        &[
            "REPLACE INTO t VALUES(1, 1, 'a', 2)",
            "REPLACE INTO t VALUES(1, 2, 'x', 2)",
            "INSERT OR REPLACE INTO t VALUES(9, 3, 'D', 4)",
            "UPDATE OR REPLACE t SET u = 5 WHERE k = 1",
            "REPLACE INTO t(u, w, v) VALUES(5, 'new', 5), (5, 'newer', 5), (6, 'NEWER', 5)",
            "INSERT INTO t VALUES(20, 20, 'p', 1), (21, 21, 'q', 1)",
            "UPDATE OR REPLACE t SET k = 21 WHERE k = 20",
            "UPDATE OR REPLACE t SET u = 1",
        ],
    );
}

#[test]
fn replace_through_every_kind_of_index() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, a TEXT, b INT, \"odd \"\"name\" INT, \
             g AS (b * 2) STORED UNIQUE); \
         CREATE UNIQUE INDEX expression ON t(lower(a), b % 10 DESC); \
         CREATE UNIQUE INDEX partial ON t(\"odd \"\"name\") WHERE b > 5",
        "t",
        &["k"],
        &[
            "INSERT INTO t(k, a, b) VALUES('1', 'Ann', 1), ('2', 'Bob', 2), ('3', 'Cat', 3)",
            "REPLACE INTO t(k, a, b) VALUES('4', 'ANN', 11)",
            "REPLACE INTO t(k, a, b) VALUES('5', 'new', 2)",
            "INSERT INTO t VALUES('6', 'f', 6, 1), ('7', 'g', 4, 1), ('8', 'h', 8, 2)",
            "REPLACE INTO t VALUES('9', 'i', 9, 1)",
            "UPDATE OR REPLACE t SET a = 'CAT', b = 13 WHERE k = '9'",
        ],
    );
}

#[test]
fn replace_of_keys_that_are_equal_but_not_the_same() {
    check(
        "CREATE TABLE t(k TEXT COLLATE NOCASE PRIMARY KEY, v)",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES('a', 1), ('b', 1)",
            "REPLACE INTO t VALUES('A', 2)",
            "UPDATE t SET k = 'B' WHERE k = 'b'",
            "INSERT INTO t VALUES('b', 3) ON CONFLICT DO UPDATE SET k = excluded.k",
            "UPDATE OR REPLACE t SET k = 'B' WHERE k = 'a'",
        ],
    );
    check(
        "CREATE TABLE t(k PRIMARY KEY, v) WITHOUT ROWID",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES(1, 1), ('1', 1), (x'31', 1), (2.5, 1)",
            "REPLACE INTO t VALUES(1.0, 2)",
            "REPLACE INTO t VALUES(1, 3)",
        ],
    );
}

#[test]
fn replace_by_rowid() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, v)",
        "t",
        &["k"],
        &[
            "INSERT INTO t(rowid, k, v) VALUES(-1, 'a', 1), (1, 'b', 1), (2, 'c', 1)",
            "REPLACE INTO t(rowid, k, v) VALUES(1, 'd', 2)",
            "REPLACE INTO t VALUES('e', 2)",
            "REPLACE INTO t(rowid, k, v) VALUES(-1, 'f', 2)",
            "UPDATE OR REPLACE t SET rowid = 2 WHERE k = 'd'",
        ],
    );
}

#[test]
fn tables_without_rowid_and_compound_keys() {
    check(
        "CREATE TABLE t(a INT, b TEXT, c BLOB, v, PRIMARY KEY(b, a, c)) WITHOUT ROWID",
        "t",
        &["b", "a", "c"],
        &[
            "INSERT INTO t VALUES(1, 'x,y', x'00', 1), (1, 'x', x'FF', 2), (2, 'x', x'', 3)",
            "REPLACE INTO t VALUES(1, 'x', x'FF', 4)",
            "UPDATE t SET a = a + 1",
            "DELETE FROM t WHERE b = 'x,y'",
        ],
    );
    check(
        "CREATE TABLE t(a, b, u UNIQUE, PRIMARY KEY(a, b DESC)) WITHOUT ROWID",
        "t",
        &["a", "b"],
        &[
            "INSERT INTO t VALUES(1, 1, 1), (1, 2, 2), (2, 1, 3)",
            "REPLACE INTO t VALUES(3, 3, 2)",
            "UPDATE OR REPLACE t SET u = 3 WHERE b = 3",
            "INSERT INTO t VALUES(1, 1, 9) ON CONFLICT(a, b) DO UPDATE SET b = 5",
        ],
    );
}

#[test]
fn cascades() {
    check(
        "CREATE TABLE p(id INTEGER PRIMARY KEY); \
         CREATE TABLE t(p INTEGER REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE, n, PRIMARY KEY(p, n)); \
         INSERT INTO p VALUES(1), (2), (3); INSERT INTO t VALUES(1, 1), (1, 2), (2, 1), (3, 1)",
        "t",
        &["p", "n"],
        &[
            "DELETE FROM p WHERE id = 1",
            "UPDATE p SET id = 20 WHERE id = 2",
            "REPLACE INTO p VALUES(3)",
        ],
    );
}

#[test]
fn actions_of_foreign_keys() {
    // A deleted row takes its children with it, also one that a REPLACE deletes.
    check(
        "CREATE TABLE t(k INTEGER PRIMARY KEY, u UNIQUE, parent REFERENCES t ON DELETE CASCADE); \
         INSERT INTO t VALUES(1, 1, NULL), (2, 2, 1), (3, 3, 2), (4, 4, NULL), (5, 5, 4)",
        "t",
        &["k"],
        &[
            "REPLACE INTO t VALUES(9, 1, NULL)",
            "DELETE FROM t WHERE k = 4",
        ],
    );
    check(
        "CREATE TABLE p(id INTEGER PRIMARY KEY); INSERT INTO p VALUES(0), (1), (2), (3); \
         CREATE TABLE t(k TEXT PRIMARY KEY, \
             a REFERENCES p ON DELETE SET NULL ON UPDATE SET DEFAULT DEFERRABLE INITIALLY DEFERRED, \
             b INT DEFAULT 0 REFERENCES p ON DELETE SET DEFAULT ON UPDATE CASCADE); \
         INSERT INTO t VALUES('x', 1, 1), ('y', 2, 2), ('z', 3, 3)",
        "t",
        &["k"],
        &[
            "DELETE FROM p WHERE id = 1",
            "UPDATE p SET id = 20 WHERE id = 2",
            "REPLACE INTO p VALUES(3)",
        ],
    );
}

#[test]
fn conflict_clauses_of_the_schema() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY ON CONFLICT REPLACE, u UNIQUE ON CONFLICT REPLACE, \
             i UNIQUE ON CONFLICT IGNORE, n NOT NULL ON CONFLICT REPLACE DEFAULT 7)",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES('a', 1, 1, 1), ('b', 2, 2, 2), ('c', 3, 3, NULL)",
            "INSERT INTO t VALUES('a', 10, 10, 1)",
            "INSERT INTO t VALUES('d', 2, 20, 1)",
            "INSERT INTO t VALUES('e', 3, 20, 1), ('f', 30, 30, 1)",
            "UPDATE t SET u = 30 WHERE k = 'a'",
            "UPDATE t SET n = NULL",
        ],
    );
}

#[test]
fn rows_from_other_tables() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, v INT); CREATE TABLE other(k, v); \
         INSERT INTO other VALUES('a', 1), ('b', 2), ('c', 3)",
        "t",
        &["k"],
        &[
            "INSERT INTO t SELECT k, v FROM other RETURNING k",
            "UPDATE t SET v = t.v + o.v FROM other AS o WHERE o.k = t.k AND o.v > 1",
            "WITH big AS (SELECT k FROM t WHERE v > 3) UPDATE t SET (k, v) = (k || '!', 0) WHERE k IN big",
            "INSERT INTO t SELECT k, 9 FROM other WHERE true ON CONFLICT(k) DO UPDATE SET v = excluded.v",
            "DELETE FROM t WHERE EXISTS (SELECT 1 FROM other AS o WHERE o.k = t.k) RETURNING k",
            "INSERT INTO t DEFAULT VALUES; DELETE FROM t WHERE k IS NULL",
        ],
    );
}

#[test]
fn keys_that_rows_pass_on() {
    check(
        "CREATE TABLE t(k INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 'a'), (2, 'b'), (3, 'c')",
        "t",
        &["k"],
        &[
            "UPDATE t SET k = k - 1",
            "UPDATE t SET rowid = 9 WHERE k = 0",
            "UPDATE OR IGNORE t SET k = k + 1",
            "UPDATE OR REPLACE t SET k = 9 WHERE k < 9",
        ],
    );
}

#[test]
fn views_with_triggers() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, v); CREATE VIEW upper AS SELECT upper(k) AS k, v FROM t; \
         CREATE TRIGGER put INSTEAD OF INSERT ON upper BEGIN REPLACE INTO t VALUES(lower(NEW.k), NEW.v); END; \
         CREATE TRIGGER gone INSTEAD OF DELETE ON upper BEGIN DELETE FROM t WHERE k = lower(OLD.k); END",
        "t",
        &["k"],
        &[
            "INSERT INTO upper VALUES('A', 1), ('B', 2), ('A', 3)",
            "DELETE FROM upper WHERE k = 'B'",
        ],
    );
}

#[test]
fn strict_tables() {
    check(
        "CREATE TABLE t(k INTEGER PRIMARY KEY AUTOINCREMENT, i INT, r REAL, b BLOB, a ANY UNIQUE) STRICT",
        "t",
        &["k"],
        &[
            "INSERT INTO t(i, r, b, a) VALUES(1, 2, x'00', '3'), (NULL, 0.5, NULL, 3)",
            "REPLACE INTO t(r, a) VALUES(4, '3')",
            "UPDATE t SET r = i",
        ],
    );
}

/// What a failed statement has changed before it failed stays with `OR FAIL`, and is undone otherwise.
#[test]
fn statements_that_fail() {
    let schema = "CREATE TABLE t(k INTEGER PRIMARY KEY, v UNIQUE CHECK(v < 100)); INSERT INTO t VALUES(5, 5)";
    let database = Database::new(schema);
    let mut mirrored = Mirrored::new(&database, &["t"]);
    let writer = database.connect();
    for conflict in ["FAIL", "ABORT", "ROLLBACK", "REPLACE"] {
        for wrong in ["(5, 6)", "(8, 200)"] {
            let statement =
                format!("INSERT OR {conflict} INTO t VALUES(1, 1), (2, 5), {wrong}, (9, 9)");
            writer.execute_batch("BEGIN; UPDATE t SET v = v").unwrap();
            let result = writer.execute_batch(&statement);
            assert_eq!(result.is_ok(), conflict == "REPLACE" && wrong == "(5, 6)");
            if !writer.is_autocommit() {
                writer.execute_batch("COMMIT").unwrap();
            }
            mirrored.check("t", &["k"], &statement);
            let reset = "DELETE FROM t; INSERT INTO t VALUES(5, 5)";
            writer.execute_batch(reset).unwrap();
        }
    }
}

/// A program may open the file beside another database that has a table of the same name.
#[test]
fn attached_databases() {
    let schema = "CREATE TABLE t(k TEXT PRIMARY KEY, u UNIQUE)";
    let (database, other) = (Database::new(schema), Database::new(schema));
    let mut mirrored = Mirrored::new(&database, &["t"]);
    let _other = other.watch(&["t"]);
    let writer = other.connect();
    let path = database.path.to_str().unwrap();
    writer.execute("ATTACH ?1 AS watched", [path]).unwrap();
    for statement in [
        "INSERT INTO watched.t VALUES('a', 1), ('b', 2); INSERT INTO t VALUES('z', 1)",
        "REPLACE INTO watched.t VALUES('c', 1)",
        "CREATE TEMP TABLE t(k, u); INSERT INTO t VALUES('temporary', 1); UPDATE watched.t SET k = k || '!'",
    ] {
        writer.execute_batch(statement).unwrap();
        mirrored.check("t", &["k"], statement);
    }
}

#[test]
fn generated_columns() {
    check(
        "CREATE TABLE t(a INT, b INT, sum INT AS (a + b), twice TEXT AS (a * 2) STORED, \
             PRIMARY KEY(a))",
        "t",
        &["a"],
        &[
            "INSERT INTO t VALUES(1, 2), (3, 4)",
            "UPDATE t SET b = 9",
            "UPDATE t SET a = a * 10",
        ],
    );
}

#[test]
fn triggers_of_the_user() {
    check(
        "CREATE TABLE t(k TEXT PRIMARY KEY, u INT UNIQUE, v); CREATE TABLE other(k); \
         CREATE TRIGGER mine AFTER INSERT ON t WHEN NEW.v < 3 BEGIN \
             INSERT OR REPLACE INTO t VALUES(NEW.k || NEW.v, NEW.u + 100, NEW.v + 1); END; \
         CREATE TRIGGER yours AFTER INSERT ON other BEGIN REPLACE INTO t VALUES(NEW.k, 1, 9); END",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES('a', 1, 1)",
            "REPLACE INTO t VALUES('b', 1, 2)",
            "INSERT INTO other VALUES('c'), ('d')",
        ],
    );
}

#[test]
fn keys_of_null() {
    let schema = "CREATE TABLE t(k TEXT PRIMARY KEY, v); INSERT INTO t VALUES(NULL, 1), (NULL, 2)";
    let database = Database::new(schema);
    let mut mirrored = Mirrored::new(&database, &["t"]);
    let writer = database.connect();
    let mut check = |wanted: &[i64]| {
        let rows = mirrored.view();
        let mut values: Vec<_> = rows.values().map(|row| row["v"].clone()).collect();
        values.sort();
        let wanted: Vec<_> = wanted
            .iter()
            .map(|it| print(ValueRef::Integer(*it)))
            .collect();
        assert_eq!(values, wanted, "{rows:?}");
    };
    check(&[1, 2]);
    writer.execute("INSERT INTO t VALUES(NULL, 3)", []).unwrap();
    check(&[1, 2, 3]);
    writer.execute("DELETE FROM t WHERE v = 1", []).unwrap();
    check(&[2, 3]);
    // It may give rows other numbers, but keeps those of a table with an index.
    writer.execute_batch("VACUUM").unwrap();
    writer.execute("DELETE FROM t WHERE v = 2", []).unwrap();
    check(&[3]);
}

#[test]
fn values_arrive_as_they_were_stored() {
    let insert = "INSERT INTO t VALUES(9007199254740993, -9223372036854775808), \
        (9223372036854775807, 0.1), (1, 9e999), (2, -9e999), (3, 1e-300), (4, NULL), (5, x'00FF'), (6, x''), \
        (7, ''), (8, '1'), (9, 1.0), (10, CAST(x'FF61' AS TEXT)), (11, 'a' || char(0) || 'b'), \
        (12, '\"\\/\u{1F600}'), (13, CAST(x'00' AS TEXT))";
    check(
        "CREATE TABLE t(k INTEGER PRIMARY KEY, v)",
        "t",
        &["k"],
        &[insert],
    );
    check(
        "PRAGMA encoding = 'UTF-16le'; CREATE TABLE t(k INTEGER PRIMARY KEY, v)",
        "t",
        &["k"],
        &[insert],
    );
    // As keys, too.
    let insert = insert.replace("VALUES", "SELECT column2, column1 FROM (VALUES")
        + ") WHERE column1 NOT IN (4, 10)";
    check("CREATE TABLE t(k PRIMARY KEY, v)", "t", &["k"], &[&insert]);
}

/// SQLite stores 1.0 in a column of reals as an integer, and reads it as a real.
#[test]
fn values_that_columns_convert() {
    check(
        "CREATE TABLE t(k REAL PRIMARY KEY, r REAL UNIQUE, i INT, n NUMERIC, s TEXT, b BLOB)",
        "t",
        &["k"],
        &[
            "INSERT INTO t VALUES(1, 1, 1.0, '1e2', 7, 7), (0.5, '2', '3.5', 'x', x'41', '7')",
            "REPLACE INTO t VALUES('3', 2.0, '9', 1e300, 1.5, 1.0)",
            "UPDATE t SET k = k + 1, r = -0.0 WHERE k = 1",
        ],
    );
}
