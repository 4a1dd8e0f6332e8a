//! The databases and scripts that several subjects use.

use crate::support::directory::Directory;

/// Returns a directory with `app.db`, which has no triggers.
pub(crate) fn settings() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "CREATE TABLE settings(name TEXT PRIMARY KEY, value); INSERT INTO settings VALUES('port', 80);
         CREATE TABLE users(id INTEGER PRIMARY KEY, name, mail, password);
         INSERT INTO users VALUES(1, 'ada', 'a@x', 'secret')",
    );
    directory
}

/// Returns a directory with `app.db`, whose tables are logged.
pub(crate) fn installed_settings() -> Directory {
    let directory = settings();
    directory.run("install app.db --table settings --table users");
    directory
}

/// Returns a directory with `app.db`, whose tables are logged.
pub(crate) fn installed_todos() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "CREATE TABLE settings(name TEXT PRIMARY KEY, value); INSERT INTO settings VALUES('port', 80);
         CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id INTEGER); INSERT INTO todos VALUES(1, 7), (2, 70), (3, 8)",
    );
    directory.run("install app.db --table settings --table todos");
    directory
}

/// Returns a directory with `app.db`, whose table is logged.
pub(crate) fn installed_users() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE users(id INTEGER PRIMARY KEY, name TEXT, hash TEXT); INSERT INTO users VALUES(7, 'Ann', 'x')",
    );
    directory.run("install app.db --table users");
    directory
}

/// Returns a directory with `app.db`, which has no triggers.
pub(crate) fn todos_and_notes() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id INTEGER, title TEXT);
         INSERT INTO todos VALUES(1, 7, 'tea'), (2, 7, NULL), (3, 8, 'a,b');
         CREATE TABLE notes(id INTEGER PRIMARY KEY, user_id INTEGER); INSERT INTO notes VALUES(1, 7), (2, 8)",
    );
    directory
}

/// Returns a directory with `app.db`, which has no triggers.
pub(crate) fn orders() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE orders(id INTEGER PRIMARY KEY, item TEXT, card TEXT);
         INSERT INTO orders VALUES(1, 'tea', 'hush')",
    );
    directory
}

/// Saves `job.sh`, which exits with 65 if an item starts with "bad", and else prints its input.
pub(crate) fn write_refusing_job(directory: &Directory) {
    let script = r#"
        input=$(cat)
        case $input in *'"item":"bad'*) exit 65;; esac
        test -z "$input" || printf '%s\n' "$input""#;
    directory.write("job.sh", script);
}

/// Returns a copy of a sample, with an `app.db` that its `schema.sql` has created.
pub(crate) fn sample_with_schema(release: &str, name: &str) -> Directory {
    let directory = Directory::sample(release, name);
    directory.sql(&directory.read("schema.sql"));
    directory
}
