//! Choosing columns, and unwatching tables.

use kvwatch::{Bookmark, Builder, EndReason, WatchOptions};
use kvwatch_rows::schema::ForeignKey;
use kvwatch_sqlite::{Error, ReadOnly, RowEvent, table};

use super::*;

const SCHEMA: &str = "CREATE TABLE users(secret UNIQUE, id INTEGER PRIMARY KEY, \"na*/me\", old); \
                      INSERT INTO users VALUES('hush', 1, 'ann', 0)";

fn watch(database: &Database, columns: &[&str]) -> (Hub, Driver) {
    let watched = database.open().table_columns("users", columns);
    watched.unwrap().spawn().unwrap()
}

fn first_row(driver: &Driver) -> Vec<String> {
    let RowEvent::State(rows) = driver.rows::<Row>("users").unwrap().recv().unwrap() else {
        panic!()
    };
    rows[0].1.columns().map(str::to_owned).collect()
}

#[test]
fn other_columns_stay_out_of_the_log() {
    let database = Database::new(SCHEMA);
    let (hub, driver) = watch(&database, &[]);
    assert_eq!(first_row(&driver), ["id"]);
    let after = WatchOptions::new().after(hub.bookmark());
    drop(driver);
    let writer = database.connect();
    let statements = "UPDATE users SET old = 1; ALTER TABLE users DROP COLUMN old; \
                      REPLACE INTO users VALUES('hush', 2, 'bob')";
    writer.execute_batch(statements).unwrap();
    let (hub, _driver) = database.watch(&[]);
    let mut watcher = hub.watch_with(table("users"), after).unwrap();
    for wanted in [Some(r#"{"id":1}"#), None, Some(r#"{"id":2}"#)] {
        let event = watcher.recv_timeout(HANG).unwrap();
        assert_eq!(event.value().map(ToString::to_string).as_deref(), wanted);
    }
    let has_secret = "SELECT count(*) FROM kvwatch_log WHERE 'hush' IN (c0, c1, c2, c3, c4, c5)";
    assert_eq!(number(&writer, has_secret), 0);
}

#[test]
fn the_choice_outlasts_restarts_and_dropped_tables() {
    let database = Database::new(SCHEMA);
    drop(watch(&database, &["NA*/ME"]));
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "na*/me"]);
    let writer = database.connect();
    let damage = for_each_own(&writer, "table", "'DROP TABLE ' || name");
    writer.execute_batch(&damage).unwrap();
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "na*/me"]);
    let all = database.open().unwatch_table("users").table("users");
    assert_eq!(first_row(&all.unwrap().spawn().unwrap().1).len(), 4);
}

#[test]
fn another_choice_brings_a_lag() {
    let database = Database::new(SCHEMA);
    let (hub, _driver) = database.watch(&["users"]);
    let mut watcher = hub.watch(table("users")).unwrap();
    drop(watch(&database, &["old"]));
    assert_lag(&mut watcher);
    let unknown = database.open().table_columns("users", &["new"]);
    assert!(matches!(unknown, Err(Error::NoSuchColumn { .. })));
}

#[test]
fn unwatched_tables_leave_mirrors_and_lose_their_triggers() {
    let database = Database::new(&format!("{SCHEMA}; CREATE TABLE t(id INTEGER PRIMARY KEY)"));
    let mut mirrored = Mirrored::new(&database, &["users", "t"]);
    assert_eq!(mirrored.view().len(), 1);
    drop(database.open().unwatch_table("USERS").spawn().unwrap());
    assert!(mirrored.view().is_empty());
    let triggers =
        "SELECT count(*) FROM sqlite_master WHERE type = 'trigger' AND tbl_name = 'users'";
    assert_eq!(number(&database.connect(), triggers), 0);
    let last = database.open().unwatch_table("t").spawn();
    assert!(matches!(last, Err(Error::NothingWatched)));
}

#[test]
fn a_bookmark_from_before_a_table_was_watched_gets_its_rows() {
    let database = Database::new(&format!("{SCHEMA}; CREATE TABLE t(id INTEGER PRIMARY KEY)"));
    let before = database.watch(&["t"]).1.hub().bookmark();
    let first = |driver: Driver| {
        let users = driver.watch_table_after::<Row>("users", before);
        users.unwrap().recv_timeout(HANG).unwrap()
    };
    let event = first(database.watch(&["users"]).1);
    assert!(matches!(event, RowEvent::State(rows) if rows.len() == 1));
}

const USERS: &str = "CREATE TABLE users(id INTEGER PRIMARY KEY, name, pw); \
                     INSERT INTO users VALUES(1, 'ann', 'hush');";

/// The value and the previous value of the first change after a bookmark.
fn first_change(hub: &Hub, after: Bookmark) -> String {
    let options = WatchOptions::new().after(after).prev_value(true);
    let mut watcher = hub.watch_with(table("users"), options).unwrap();
    let event = watcher.recv_timeout(HANG).unwrap();
    format!("{:?}", (event.value(), event.prev_value()))
}

#[test]
fn a_new_choice_applies_to_earlier_changes() {
    let database = Database::new(USERS);
    let (running, _driver) = database.watch(&["users"]);
    let (before, mut watcher) = (running.bookmark(), running.watch(table("users")).unwrap());
    let update = "UPDATE users SET name = 'bob'";
    database.connect().execute_batch(update).unwrap();
    watcher.recv_timeout(HANG).unwrap();
    assert!(first_change(&running, before).contains("hush"));
    let (started, _driver) = watch(&database, &["name"]);
    assert_lag(&mut watcher);
    drop(database.open().unwatch_table("other").spawn().unwrap());
    for hub in [running, started] {
        let change = first_change(&hub, before);
        assert!(change.contains("bob") && change.contains("ann"), "{change}");
        assert!(!change.contains("hush"), "{change}");
    }
}

#[test]
fn the_choice_outlasts_a_restore() {
    for earlier in [None, Some(&[][..]), Some(&["name", "pw"])] {
        let database = Database::new(USERS);
        match earlier {
            None => {}
            Some([]) => drop(database.watch(&["users"])),
            Some(columns) => drop(watch(&database, columns)),
        }
        let mut backup = Connection::open_in_memory().unwrap();
        copy(&database.connect(), &mut backup);
        drop(watch(&database, &["name"]));
        copy(&backup, &mut database.connect());
        // The guide restores this file too.
        std::fs::remove_file(database.path.with_extension("db-kvwatch-ends")).unwrap();
        assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "name"]);
        drop(watch(&database, &["pw"]));
        assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "pw"]);
    }
}

/// Followers that run as other users must be able to read it.
#[cfg(unix)]
#[test]
fn the_copy_of_choices_has_the_databases_mode() {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};

    let database = Database::new(USERS);
    fs::set_permissions(&database.path, Permissions::from_mode(0o640)).unwrap();
    let copy = format!("{}-kvwatch-columns", database.path.display());
    let left_by_crash = format!("{copy}.new");
    fs::write(&left_by_crash, "{").unwrap();
    drop(watch(&database, &["name"]));
    assert_eq!(fs::metadata(copy).unwrap().mode() & 0o777, 0o640);
    assert!(!fs::exists(left_by_crash).unwrap());
}

#[test]
fn a_choice_ends_the_read_only_mode() {
    let database = Database::new(USERS);
    let spawn = || ReadOnly::open(&database.path)?.table("users")?.spawn();
    let (hub, _driver) = spawn().unwrap();
    let mut watcher = hub.watch(table("users")).unwrap();
    drop(watch(&database, &["name"]));
    let update = "UPDATE users SET pw = 'new'";
    database.connect().execute_batch(update).unwrap();
    let reset = RecvTimeoutError::Closed(EndReason::SourceReset);
    assert_eq!(watcher.recv_timeout(HANG), Err(reset));
    assert!(spawn().unwrap_err().to_string().contains("chosen columns"));
}

#[test]
fn a_renamed_table_needs_a_new_choice() {
    let database = Database::new(USERS);
    let (hub, _driver) = watch(&database, &["name"]);
    let mut watcher = hub.watch(table("users")).unwrap();
    let rename = "ALTER TABLE users RENAME TO people";
    database.connect().execute_batch(rename).unwrap();
    assert_lag(&mut watcher);
    let all = database.open().table("people").unwrap().spawn();
    let refused = all.unwrap_err().to_string();
    assert!(refused.contains("`users`") && refused.contains("table_columns"));
    let chosen = database.open().table_columns("people", &["name"]);
    drop(chosen.unwrap().spawn().unwrap());
    drop(database.watch(&["people"]));
}

#[test]
fn the_choice_follows_renamed_columns() {
    let database = Database::new(USERS);
    let (hub, driver) = watch(&database, &["name"]);
    let (writer, mut watcher) = (database.connect(), hub.watch(table("users")).unwrap());
    let rename = "ALTER TABLE users RENAME name TO nick";
    writer.execute_batch(rename).unwrap();
    assert_lag(&mut watcher);
    assert_eq!(first_row(&driver), ["id", "nick"]);
    drop(driver);
    let swap = "ALTER TABLE users RENAME nick TO alias; ALTER TABLE users RENAME pw TO nick";
    writer.execute_batch(swap).unwrap();
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "alias"]);
}

const SWAP: &str = "ALTER TABLE users RENAME name TO nick; ALTER TABLE users RENAME pw TO name;";

/// Runs a migration that drops the tables of the log at its end.
fn migrate_and_drop_log(database: &Database, migration: &str) {
    let writer = database.connect();
    let damage = for_each_own(&writer, "table", "'DROP TABLE ' || name");
    let sql = format!("BEGIN IMMEDIATE; {migration} {damage} COMMIT");
    writer.execute_batch(&sql).unwrap();
}

#[test]
fn a_start_follows_renames_without_the_log() {
    let database = Database::new(USERS);
    drop(watch(&database, &["name"]));
    migrate_and_drop_log(&database, SWAP);
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "nick"]);
}

#[test]
fn the_choice_outlasts_a_restore_without_the_log() {
    let (database, backup) = (Database::new(USERS), Database::new(""));
    drop(watch(&database, &["name", "pw"]));
    copy(&database.connect(), &mut backup.connect());
    drop(watch(&database, &["name"]));
    copy(&backup.connect(), &mut database.connect());
    migrate_and_drop_log(&database, "");
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "name"]);
}

#[test]
fn a_repair_brings_no_restored_column_back() {
    let (database, backup) = (Database::new(USERS), Database::new(""));
    drop(watch(&database, &["name", "pw"]));
    copy(&database.connect(), &mut backup.connect());
    migrate_and_drop_log(&backup, "");
    let (hub, driver) = watch(&database, &["name"]);
    let mut watcher = hub.watch(table("users")).unwrap();
    copy(&backup.connect(), &mut database.connect());
    assert_lag(&mut watcher);
    assert_eq!(first_row(&driver), ["id", "name"]);
}

#[test]
fn the_read_only_mode_refuses_restored_columns() {
    let (database, backup) = (Database::new(USERS), Database::new(USERS));
    let spawn = || ReadOnly::open(&database.path)?.table("users")?.spawn();
    drop(watch(&database, &["name"]));
    copy(&backup.connect(), &mut database.connect());
    assert!(matches!(spawn(), Err(Error::HasChosenColumns { .. })));
    database.open().remove().unwrap();
    drop(spawn().unwrap());
}

#[test]
fn a_failed_start_keeps_the_choice() {
    let database = Database::new(USERS);
    drop(watch(&database, &["name"]));
    let other = database.open().table_columns("users", &["pw"]).unwrap();
    let refused = other.engine(Builder::new().queue_capacity(0)).spawn();
    assert!(matches!(refused, Err(Error::Build(_))));
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "name"]);
}

#[test]
fn a_repair_follows_renames_without_the_log() {
    let database = Database::new(USERS);
    let (hub, driver) = watch(&database, &["name"]);
    let mut watcher = hub.watch(table("users")).unwrap();
    migrate_and_drop_log(&database, SWAP);
    assert_lag(&mut watcher);
    assert_eq!(first_row(&driver), ["id", "nick"]);
}

#[test]
fn notices_a_renamed_table_without_the_log() {
    let database = Database::new(USERS);
    drop(watch(&database, &["name"]));
    migrate_and_drop_log(&database, "ALTER TABLE users RENAME TO people;");
    let all = database.open().table("people").unwrap().spawn();
    assert!(matches!(all, Err(Error::MaybeRenamed { .. })));
}

#[test]
fn follows_renames_after_a_change_of_case() {
    let database = Database::new(USERS);
    drop(watch(&database, &["name"]));
    let rebuild = format!("DROP TABLE users; {}", USERS.replace("name", "NAME"));
    database.connect().execute_batch(&rebuild).unwrap();
    drop(database.watch(&["users"]));
    database.connect().execute_batch(SWAP).unwrap();
    assert_eq!(first_row(&database.watch(&["users"]).1), ["id", "nick"]);
}

#[test]
fn other_columns_can_be_dropped_after_their_index() {
    for index in [
        "(pw)",
        "(lower(pw), name)",
        "(pw = 'hush')",
        "(name) WHERE pw NOTNULL",
    ] {
        let database = Database::new(&format!("{USERS} CREATE UNIQUE INDEX u ON users{index}"));
        let (hub, driver) = watch(&database, &["name"]);
        let (writer, mut watcher) = (database.connect(), hub.watch(table("users")).unwrap());
        let replace = "REPLACE INTO users VALUES(2, 'ann', 'hush')";
        writer.execute_batch(replace).unwrap();
        assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), "users/1");
        drop(driver);
        let migration = "DROP INDEX u; ALTER TABLE users DROP pw; \
                         INSERT INTO users VALUES(3, 'ann'); UPDATE users SET id = 4 WHERE id = 3";
        writer.execute_batch(migration).unwrap();
    }
}

/// Edits the schema, as if an application with functions and collations of its own had created it.
fn rewrite_schema(database: &Database, from: &str, to: &str) {
    let sql = format!(
        "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '{from}', '{to}')"
    );
    database.connect().execute_batch(&sql).unwrap();
}

#[test]
fn leaves_out_columns_that_need_the_application() {
    let columns = "ALTER TABLE users ADD g AS (lower(name)); ALTER TABLE users ADD h AS (upper(name)); \
                   ALTER TABLE users ADD sorted COLLATE NOCASE";
    let database = Database::new(&format!("{USERS} {columns}"));
    rewrite_schema(&database, "lower", "norm");
    rewrite_schema(&database, "NOCASE", "own");
    let (_hub, driver) = database.watch(&["users"]);
    assert_eq!(first_row(&driver), ["id", "name", "pw", "h", "sorted"]);
    database.connect().execute("DELETE FROM users", []).unwrap();
    let chosen = database.open().table_columns("users", &["g"]);
    let refused = chosen.unwrap_err().to_string();
    assert!(refused.contains("`g`") && refused.contains("function"));
}

#[test]
fn refuses_tables_that_need_the_application() {
    let database = Database::new("CREATE TABLE t(k COLLATE NOCASE PRIMARY KEY, v) WITHOUT ROWID");
    rewrite_schema(&database, "NOCASE", "own");
    let refused = database.open().table("t").unwrap_err().to_string();
    assert!(refused.contains("`t`") && refused.contains("collation"));
}

const LOGINS: &str = "CREATE TABLE users(login NOT NULL, name, token NOT NULL); \
                      CREATE UNIQUE INDEX a ON users(login); CREATE UNIQUE INDEX b ON users(token)";

#[test]
fn another_unique_index_reveals_no_column() {
    let recreate = "DROP INDEX a; CREATE UNIQUE INDEX a ON users(login)";
    for (schema, migration, logged) in [(LOGINS, recreate, 1), (LOGINS, "DROP INDEX a", 0)] {
        let database = Database::new(schema);
        let (hub, _driver) = watch(&database, &["login", "name"]);
        let (writer, mut watcher) = (database.connect(), hub.watch(table("users")).unwrap());
        let migration = format!("BEGIN IMMEDIATE; {migration}; COMMIT");
        writer.execute_batch(&migration).unwrap();
        assert_lag(&mut watcher);
        drop(database.watch(&[]));
        let insert = "INSERT INTO users VALUES('ann', 'Ann', 'hush')";
        writer.execute_batch(insert).unwrap();
        let count =
            |value| format!("SELECT count(*) FROM kvwatch_log WHERE '{value}' IN (c0, c1, c2)");
        let counts = ["hush", "ann"].map(|it| number(&writer, &count(it)));
        assert_eq!(counts, [0, logged], "{migration}");
    }
}

#[test]
fn a_choice_must_include_a_unique_index() {
    let refused = Database::new(LOGINS)
        .open()
        .table_columns("users", &["name"]);
    assert!(matches!(refused, Err(Error::NoPrimaryKey { .. })));
}

#[test]
fn schema_describes_primary_and_foreign_keys() {
    let database = Database::new(
        "CREATE TABLE p(a UNIQUE, b, PRIMARY KEY (b, a)); CREATE TABLE q(id INTEGER PRIMARY KEY); \
         CREATE TABLE t(x PRIMARY KEY, y, z REFERENCES Q(ID), lost REFERENCES gone REFERENCES q(gone) REFERENCES u, \
             FOREIGN KEY (Y, x) REFERENCES P); \
         CREATE TABLE u(x NOT NULL UNIQUE)",
    );
    let key = |table: &str, pairs: &[(&str, &str)], is_unique_alone| ForeignKey {
        table: table.into(),
        columns: Vec::from_iter(pairs.iter().map(|&(own, other)| (own.into(), other.into()))),
        is_unique_alone,
    };
    let (_hub, logged) = database.watch(&["t", "u"]);
    for table in ["t", "u"] {
        logged.rows::<Row>(table).unwrap().recv().unwrap();
    }
    let polled = ReadOnly::open(&database.path).unwrap().table("t").unwrap();
    let (_hub, polled) = polled.table("u").unwrap().spawn().unwrap();
    for schema in [logged.schema(), polled.schema()] {
        let [t, u] = ["t", "u"].map(|table| schema.get(table).unwrap());
        assert!(t[0].is_primary && !t[1].is_primary && u[0].in_key == Some(0) && !u[0].is_primary);
        let pairs = [("y", "b"), ("x", "a")];
        assert_eq!(t[0].foreign_keys, [key("p", &pairs, true)]);
        assert_eq!(t[1].foreign_keys, [key("p", &pairs, false)]);
        assert_eq!(t[2].foreign_keys, [key("q", &[("z", "id")], true)]);
        assert_eq!(t[3].foreign_keys, []);
    }
}
