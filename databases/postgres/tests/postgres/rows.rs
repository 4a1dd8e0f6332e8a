//! Keys, values, and the ways to receive them.

use kvwatch::EndReason;
use kvwatch_postgres::{Error, Row, RowEvent, RowKey, RowsError, table};

use crate::cluster::{Cluster, HANG, until};
use crate::consumer::{
    Consumer, LARGE, POLL, TABLE, await_error, followed, installed, slots, watched,
};

pub(crate) const TYPES: &str = "CREATE TYPE mood AS ENUM('ok', 'sad'); CREATE DOMAIN amount AS int;
    CREATE TYPE pair AS (a mood, b timestamptz);";

/// Types, each with literals.
pub(crate) const VALUES: &[(&str, &[&str])] = &[
    ("bool", &["t", "f"]),
    ("int2", &["-32768", "1"]),
    ("int8", &["9007199254740993", "-9223372036854775808"]),
    ("numeric", &["1.10", "NaN"]),
    (
        "float8",
        &["0.30000000000000004", "NaN", "1e300", "-0", "2"],
    ),
    ("float4", &["-inf", "0.1", "inf"]),
    ("timestamptz", &["2026-01-02 03:04:05.678+02", "-infinity"]),
    ("date", &["0044-03-15 BC"]),
    ("interval", &["1 mon -2 days +3s"]),
    ("bytea", &[r"\x00ff", ""]),
    ("json", &["{\"a\":\n1,\"a\":2}", "null"]),
    ("jsonb", &["{\"blob\":1.50}"]),
    ("int[]", &["{{1,NULL},{3,4}}"]),
    ("bytea[]", &[r#"{"\\x01"}"#]),
    ("mood", &["ok", "sad"]),
    ("mood[]", &["{ok,sad}"]),
    ("amount", &["5"]),
    ("pair", &["(ok,2026-01-02 03:04:05+00)"]),
    ("char(4)", &["ab"]),
    ("inet", &["127.0.0.1"]),
    ("uuid", &["a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"]),
    ("money", &["12.5"]),
    ("tstzrange", &["[2026-01-02 03:04:05+00,)"]),
    ("text", &["é\"\\\n\t", "", "null"]),
    ("point", &["(0.30000000000000004,1)"]),
];

#[test]
fn read_and_stream_agree_whatever_the_settings() {
    let db = Cluster::new(
        "TimeZone = 'Asia/Tokyo'\nDateStyle = German\nIntervalStyle = sql_standard\nextra_float_digits = -5\n\
         bytea_output = escape",
    );
    let mut session = db.session();
    session.run("CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0;\n\\c latin\n");
    let literals = VALUES
        .iter()
        .flat_map(|(kind, values)| values.iter().map(move |it| format!("'{it}'::{kind}")));
    let columns =
        Vec::from_iter(literals.enumerate().map(|(nth, it)| format!("{it} c{nth}"))).join(", ");
    session.run(&format!(
        "{TYPES} CREATE TABLE t AS SELECT 1 id, {columns};
        ALTER TABLE t ADD PRIMARY KEY(id), ADD g int GENERATED ALWAYS AS (id * 2) STORED"
    ));
    let watched = watched(&format!("{}?dbname=latin", db.url()), &["t"]);
    watched.install().unwrap();
    let mut consumer = Consumer::new(watched, &["t"]);
    consumer.after_in(&mut session, "");
    let read = consumer.value("t/1").replace("{\"id\":1", "{\"id\":2");
    db.set("TimeZone", "America/Lima");
    assert_eq!(consumer.after_in(&mut session, "UPDATE t SET id = 2"), 0);
    assert_eq!(consumer.value("t/2"), read);
    assert!(
        Row::parse(read.as_bytes())
            .unwrap()
            .get::<bool>("c0")
            .unwrap()
    );
}

#[test]
fn keys_keep_kinds_and_schemas_apart() {
    let (db, tables) = (
        Cluster::new(""),
        ["billing.plans", "\"billing.plans\"", "\"User's/x\""],
    );
    db.sql(
        r#"CREATE SCHEMA billing; CREATE TABLE billing.plans(region text, id int, PRIMARY KEY(id, region));
        CREATE TABLE "billing.plans"(a float8, b bytea, c numeric, PRIMARY KEY(a, b, c));
        CREATE TABLE "User's/x"("a ""b" text PRIMARY KEY)"#,
    );
    watched(&db.url(), &tables).install().unwrap();
    let mut consumer = Consumer::new(watched(&db.url(), &tables), &tables);
    consumer.after(
        &db,
        r#"INSERT INTO billing.plans VALUES ('eu', 7); INSERT INTO "billing.plans" VALUES (2, '\x00ff', 3);
        INSERT INTO "User's/x" VALUES ('a,b')"#,
    );
    let keys = Vec::from_iter(consumer.rows.keys());
    assert_eq!(
        keys,
        [
            "\"billing.plans\"/2.0,x'00FF','3'",
            "User's%2Fx/a%2Cb",
            "billing.plans/7,eu"
        ]
    );
    for key in keys {
        let parsed = RowKey::parse(key).unwrap();
        assert!(parsed.to_bytes() == key && table(parsed.table()).matches(key));
    }
    let prisma = watched(&format!("{}?schema=billing", db.url()), &["plans"]);
    assert_eq!(prisma.status().unwrap().tables[0].name, "billing.plans");
}

#[test]
fn updates_keep_untouched_large_values() {
    let (db, mut consumer) = followed(&format!(
        "CREATE TABLE t(id text PRIMARY KEY, n int, big text); ALTER TABLE t ALTER id SET STORAGE EXTERNAL;
        INSERT INTO t VALUES ('1', 0, {LARGE}), (left({LARGE}, 2300), 0, {LARGE})"
    ));
    for sql in [
        "UPDATE t SET n = 1",
        "UPDATE t SET id = '2' WHERE id = '1'",
        &format!(
            "BEGIN; INSERT INTO t VALUES ('3', 0, {LARGE}); UPDATE t SET n = 5, id = id || 'x'; COMMIT"
        ),
        "DELETE FROM t WHERE id = '2x'",
    ] {
        assert_eq!(consumer.after(&db, sql), 0);
    }
    assert_eq!(
        consumer.after(&db, "ALTER TABLE t REPLICA IDENTITY FULL"),
        1
    );
    assert_eq!(consumer.after(&db, "UPDATE t SET n = 9, id = id || 'y'"), 0);
}

#[test]
fn typed_watcher_gets_rows_changes_and_resumes() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Item {
        v: String,
    }
    let (db, consumer) = followed(TABLE);
    let (driver, key, item) = (
        &consumer.driver,
        |id| RowKey::new("t").column(id),
        |v: &str| Item { v: v.into() },
    );
    let mut items = driver.watch_table::<Item>("T").unwrap();
    assert_eq!(
        items.recv().unwrap(),
        RowEvent::State(vec![(key(1), item("a")), (key(2), item("b"))])
    );
    let bookmark = items.bookmark();
    db.sql("DELETE FROM t WHERE id = 1; UPDATE t SET v = NULL; ALTER TABLE t ALTER v TYPE text USING 'new'");
    for mut items in [items, driver.watch_table_after("t", bookmark).unwrap()] {
        assert_eq!(items.recv_timeout(HANG).unwrap(), RowEvent::Delete(key(1)));
        let last = items
            .iter()
            .find(|it| !matches!(it, Err(RowsError::Decode { .. })));
        assert_eq!(last.unwrap().unwrap(), RowEvent::Put(key(2), item("new")));
    }
    assert!(matches!(
        driver.watch_table::<Row>("other"),
        Err(Error::NoSuchTable { .. })
    ));

    let (later_hub, later) = watched(&db.url(), &["t"]).spawn().unwrap();
    // Its revisions start over, so a server of etcd's API must refuse it.
    assert!(!later_hub.has_start_revision());
    let mut items = later.watch_table_after::<Item>("t", bookmark).unwrap();
    assert_eq!(
        items.recv().unwrap(),
        RowEvent::State(vec![(key(2), item("new"))])
    );
    later.shutdown(HANG).unwrap();
    assert!(matches!(
        items.recv(),
        Err(RowsError::Closed(EndReason::ShutDown))
    ));
    assert!(matches!(later.sync(HANG), Err(Error::Stopped)));
    drop(consumer);
    until("the slots to end", || slots(&db) == 0);
}

#[test]
fn mirrors_of_all_rows_share_one_copy() {
    let (db, mut consumer) = followed(TABLE);
    let mirrors = [table("t"), RowKey::new("t").column(1).into()].map(|selector| {
        let (mirror, mut mirroring) = consumer.driver.mirror(selector).unwrap();
        mirroring.step().unwrap();
        std::thread::spawn(move || mirroring.run());
        mirror
    });
    consumer.after(&db, "UPDATE t SET v = 'x'");
    let [all, one] = mirrors.map(|it| it.wait_for(1, HANG).unwrap());
    let other = consumer.mirror.view().unwrap();
    assert!(std::ptr::eq(
        all.entry("t/1").unwrap(),
        other.entry("t/1").unwrap()
    ));
    assert_eq!((one.len(), one.get("t/1")), (1, all.get("t/1")));
}

#[test]
fn mirror_of_several_tables_shares_the_copy() {
    let copies = "CREATE TABLE u(LIKE t INCLUDING ALL); INSERT INTO u TABLE t;
        CREATE TABLE v(LIKE t INCLUDING ALL); INSERT INTO v TABLE t";
    let db = installed("", &format!("{TABLE} {copies}"));
    let all = watched(&db.url(), &["t", "u", "v"]);
    all.install().unwrap();
    let consumer = Consumer::new(all, &[]);
    let [t, u, v] = ["t", "u", "v"].map(kvwatch_postgres::table);
    let (exact, range) = (
        kvwatch::Selector::exact("u/1"),
        kvwatch::Selector::range("u/".."u/2"),
    );
    let mirrors = [
        (vec![&t, &u, &v], 6),
        (vec![&t, &v], 4),
        (vec![&u, &v], 4),
        (vec![&t, &u], 4),
        (vec![&t, &exact, &v], 5),
        (vec![&t, &range, &v], 5),
    ]
    .map(|(parts, rows)| {
        let (mirror, mut mirroring) = consumer
            .driver
            .mirror(kvwatch::Selector::any(parts.into_iter().cloned()))
            .unwrap();
        mirroring.step().unwrap();
        (mirror, mirroring, rows)
    });
    db.sql("UPDATE t SET v = 'x'; UPDATE u SET v = 'x'");
    let revision = consumer.driver.sync(HANG).unwrap().revision;
    consumer.driver.hub().wait_for(revision, HANG).unwrap();
    let own = kvwatch::mirror::SnapshotReader::in_memory(&consumer.driver.source().reader())
        .unwrap()
        .into_view();
    for (mirror, mut mirroring, rows) in mirrors {
        std::thread::spawn(move || mirroring.run());
        let view = mirror.wait_for(revision, HANG).unwrap();
        let is_shared = view
            .entries()
            .all(|(key, entry)| std::ptr::eq(entry, own.entry(key).unwrap()));
        assert_eq!((view.len(), is_shared), (rows, rows == 6));
    }
}

#[test]
fn hidden_columns_never_show() {
    let sql = "ALTER TABLE t ADD secret text DEFAULT 's'; CREATE ROLE w LOGIN REPLICATION";
    let db = installed("", &format!("{TABLE} {sql}"));
    let chosen = watched(&db.url(), &[])
        .table_columns("t", &["v"])
        .unwrap()
        .table("t")
        .unwrap();
    db.sql(&format!("{} w", chosen.status().unwrap().tables[0].grant));
    let mut granted = Consumer::new(watched(&db.url_of("w"), &["t"]), &[]);
    let mut chosen = Consumer::new(chosen, &[]);
    db.sql("UPDATE t SET secret = 'other'; UPDATE t SET v = 'x' WHERE id = 1");
    for consumer in [&mut granted, &mut chosen] {
        consumer.catch_up();
        assert_eq!(
            (consumer.value("t/1"), consumer.received.len()),
            (r#"{"id":1,"v":"x"}"#, 1)
        );
    }
    db.sql("ALTER TABLE t RENAME secret TO hidden; ALTER TABLE t DROP v");
    granted.catch_up();
    assert_eq!(granted.value("t/1"), r#"{"id":1}"#);

    db.sql("BEGIN; ALTER TABLE t ENABLE ROW LEVEL SECURITY; INSERT INTO t VALUES (3); COMMIT");
    await_error(&granted.driver, "BYPASSRLS");
    assert!(
        granted
            .driver
            .source()
            .status()
            .to_string()
            .starts_with("refused")
    );
    assert_eq!(
        granted.driver.hub().revision(),
        granted
            .received
            .last()
            .unwrap()
            .as_ref()
            .unwrap()
            .revision()
    );
}

#[test]
fn limit_names_the_table_and_heals() {
    let db = installed("", TABLE);
    let limited = |bytes| watched(&db.url(), &["t"]).max_bytes(bytes);
    // The count refuses the first, and the read the second.
    for bytes in [300, 430] {
        let error = limited(bytes).spawn().unwrap_err();
        assert!(
            matches!(&error, Error::TooLarge { table, .. } if table == "t"),
            "{error}"
        );
    }
    let mut consumer = Consumer::new(limited(1000), &["t"]);
    assert_eq!(
        consumer.after(&db, &"UPDATE t SET v = md5(v);".repeat(20)),
        0
    );
    db.sql("UPDATE t SET v = repeat('x', 500)");
    await_error(&consumer.driver, "with table t,");
    assert_eq!(consumer.after(&db, "DELETE FROM t WHERE id = 1"), 1);

    db.sql(
        "CREATE TABLE u AS SELECT generate_series(1, 170000) id; ALTER TABLE u ADD PRIMARY KEY(id)",
    );
    let error = watched(&db.url(), &["t", "u"])
        .or_poll(POLL)
        .spawn()
        .unwrap_err();
    assert!(
        matches!(&error, Error::TooLarge { table, limit: 33_554_432 } if table == "u"),
        "{error}"
    );
}

#[test]
fn long_rows_and_many_pages_arrive() {
    let (db, mut consumer) = followed(&format!(
        "{TABLE} INSERT INTO t SELECT generate_series(3, 2000)"
    ));
    assert_eq!(
        consumer.after(&db, "UPDATE t SET v = repeat('x', 3000000) WHERE id = 1"),
        0
    );
    assert_eq!(consumer.after(&db, "UPDATE t SET v = repeat('y', 1000)"), 0);
}

#[test]
#[ignore = "writes 300 MB, which takes long without optimizations"]
fn huge_transaction_becomes_a_lag() {
    let (db, mut consumer) = followed(TABLE);
    let sql =
        "DO $$ BEGIN FOR i IN 100..250 LOOP UPDATE t SET v = repeat(i::text, 333333); END LOOP;
        UPDATE t SET v = 'end'; END $$";
    assert_eq!(consumer.after(&db, sql), 1);
}
