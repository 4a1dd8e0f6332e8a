//! Column lists of publications, and text that is not UTF-8.

use kvwatch_postgres::{Driver, Error};
use kvwatch_rows::schema::{ForeignKey, Kind};

use crate::cluster::{Cluster, HANG, until};
use crate::consumer::{Consumer, POLL, TABLE, installed, watched};

fn first_row(driver: &Driver) -> bytes::Bytes {
    driver.sync(HANG).unwrap();
    let rows = kvwatch::mirror::SnapshotReader::in_memory(&driver.source().reader());
    rows.unwrap().get(b"t/1").unwrap().clone()
}

#[test]
fn column_list_holds_in_both_modes() {
    let sql = "ALTER TABLE t ADD hash text; CREATE ROLE r LOGIN; GRANT SELECT ON t TO r";
    let db = installed("", &format!("{TABLE} {sql}"));
    let followers =
        [db.url(), db.url_of("r")].map(|url| watched(&url, &["t"]).or_poll(POLL).spawn().unwrap());
    let publication = db.sql("SELECT pubname FROM pg_publication");
    let alter = format!("ALTER PUBLICATION {publication} SET TABLE t");
    db.sql(&format!("{alter} (id, v)"));
    for (old, driver) in &followers {
        assert_eq!(first_row(driver), r#"{"id":1,"v":"a"}"#);
        // The old hub's history has the column.
        assert_ne!(driver.hub().epoch(), old.epoch());
    }
    let assert_hides = |value: &str| {
        db.sql(&format!("UPDATE t SET v = '{value}', hash = 'secret'"));
        for (_, driver) in &followers {
            assert_eq!(first_row(driver), format!(r#"{{"id":1,"v":"{value}"}}"#));
        }
    };
    assert_hides("listed");
    assert_eq!(followers[0].1.polling(), None);
    db.sql(&format!("{alter} (id, v) WHERE (id > 0)"));
    assert_hides("filtered");
    watched(&db.url(), &["t"]).install().unwrap();
    assert_hides("installed again");

    let chosen = watched(&db.url(), &[]).table_columns("t", &["hash"]);
    let error = chosen.unwrap().spawn().unwrap_err();
    assert!(error.to_string().contains(&publication), "{error}");
}

#[test]
fn only_another_list_widens_a_running_follower() {
    let db = installed(
        "",
        "CREATE TABLE t(hash text, id int PRIMARY KEY, x int); INSERT INTO t VALUES ('s', 1)",
    );
    let publication = db.sql("SELECT pubname FROM pg_publication");
    let alter = format!("ALTER PUBLICATION {publication} SET TABLE t");
    db.sql(&format!("{alter} (id, x)"));
    let start = || watched(&db.url(), &["t"]).or_poll(POLL).spawn();
    let error = start().unwrap_err();
    assert!(error.to_string().contains("table_columns"), "{error}");
    db.sql(&alter);
    let (_, driver) = start().unwrap();
    db.sql(&format!("{alter} (id, x)"));
    assert_eq!(first_row(&driver), r#"{"id":1,"x":null}"#);
    for sql in [
        "ALTER TABLE t DROP x CASCADE",
        "ALTER TABLE t RENAME hash TO h",
        &alter,
        "UPDATE t SET h = 'x'",
    ] {
        db.sql(sql);
        assert_eq!(first_row(&driver), r#"{"id":1}"#, "{sql}");
    }
    db.sql(&format!("{alter} (id, h)"));
    assert_eq!(first_row(&driver), r#"{"h":"x","id":1}"#);
}

#[test]
fn foreign_bytes_arrive_or_name_their_table() {
    let db = Cluster::new("");
    let mut session = db.session();
    let mut create = |encoding: &str| {
        session.run(&format!(
            "CREATE DATABASE {encoding} ENCODING '{encoding}' TEMPLATE template0;\n\\c {encoding}\n
            {TABLE} CREATE TABLE u(LIKE t INCLUDING ALL); INSERT INTO u VALUES (1, E'\\x81')"
        ));
        format!("{}?dbname={encoding}", db.url())
    };
    // This encoding has no character for the byte.
    let url = create("win1252");
    let error = watched(&url, &["t", "u"])
        .or_poll(POLL)
        .spawn()
        .unwrap_err();
    assert!(
        matches!(&error, Error::Table { table, .. } if table == "u"),
        "{error}"
    );

    let url = create("sql_ascii");
    let all = || watched(&url, &["t", "u"]);
    let mut polled = Consumer::new(all().or_poll(POLL), &[]);
    session.run(r"UPDATE t SET v = E'\xe9'");
    polled.catch_up();
    assert_eq!(polled.value("t/1"), r#"{"id":1,"v":{"text":"6Q=="}}"#);
    all().install().unwrap();
    let mut streamed = Consumer::new(all(), &[]);
    let mut keys = Consumer::new(watched(&url, &[]).table_columns("u", &[]).unwrap(), &[]);
    session.run(r"INSERT INTO u VALUES (2, E'\xe9'), (3, 'é')");
    assert_eq!((streamed.catch_up(), keys.catch_up()), (0, 0));
    assert_eq!(streamed.value("u/2"), r#"{"id":2,"v":{"text":"6Q=="}}"#);
    assert_eq!(streamed.value("u/3"), r#"{"id":3,"v":"é"}"#);

    session.run(r"DO $$ BEGIN EXECUTE E'ALTER TABLE u ADD caf\xe9 int'; END $$; DELETE FROM u");
    keys.catch_up();
    assert!(keys.rows.is_empty());
    let error = all().spawn().unwrap_err();
    assert!(
        matches!(&error, Error::Table { table, .. } if table == "u"),
        "{error}"
    );
}

#[test]
fn schema_describes_keys_and_arrays() {
    let sql = "CREATE SCHEMA s; CREATE DOMAIN n AS int; CREATE DOMAIN m AS n; CREATE DOMAIN ms AS m[];
        CREATE TABLE s.p(a int, b int, PRIMARY KEY (b, a), UNIQUE (a)) PARTITION BY HASH (a);
        CREATE TABLE p0 PARTITION OF s.p FOR VALUES WITH (MODULUS 1, REMAINDER 0);
        CREATE TABLE t(x int PRIMARY KEY, y int, list ms, ids uuid[], at point, FOREIGN KEY (y, x) REFERENCES s.p);
        CREATE TABLE u(x int NOT NULL UNIQUE); ALTER TABLE u REPLICA IDENTITY FULL";
    let db = Cluster::new("");
    db.sql(sql);
    let (_, driver) = watched(&db.url(), &["t", "u"])
        .or_poll(POLL)
        .spawn()
        .unwrap();
    let [t, u] = ["t", "u"].map(|table| driver.schema().get(table).unwrap());
    assert!(t[0].is_primary && !t[1].is_primary && u[0].in_key == Some(0) && !u[0].is_primary);
    let elements = Vec::from_iter(t.iter().map(|column| column.element));
    assert_eq!(
        elements,
        [None, None, Some(Kind::Integer), Some(Kind::Uuid), None]
    );
    let key = |is_unique_alone| ForeignKey {
        table: "s.p".into(),
        columns: vec![("y".into(), "b".into()), ("x".into(), "a".into())],
        is_unique_alone,
    };
    assert_eq!(t[0].foreign_keys, [key(true)]);
    assert_eq!(t[1].foreign_keys, [key(false)]);
    assert_eq!(t[2].foreign_keys, []);
}

#[test]
fn stream_notices_new_and_dropped_constraints() {
    let sql = "CREATE TABLE p(a int, b int, PRIMARY KEY (a, b));
        CREATE TABLE t(id int PRIMARY KEY, x int, y int, old int UNIQUE REFERENCES t)";
    let db = installed("", sql);
    let (_, driver) = watched(&db.url(), &["t"]).spawn().unwrap();
    db.sql("ALTER TABLE t DROP CONSTRAINT t_old_fkey, DROP CONSTRAINT t_old_key, ADD UNIQUE (x), ADD FOREIGN KEY (x, y) REFERENCES p");
    until("the unique index", || {
        driver.schema().get("t").unwrap()[1].is_unique
    });
    // From now on, only the digest can reveal a change, here in a table that is not watched.
    db.sql("CREATE UNIQUE INDEX ON p(b)");
    let (_, fresh) = watched(&db.url(), &["t"]).spawn().unwrap();
    let expected = fresh.schema().get("t").unwrap();
    assert!(expected[1].is_unique && expected[2].foreign_keys[0].is_unique_alone);
    until("the new constraints", || {
        driver.schema().get("t").unwrap() == expected
    });
}
