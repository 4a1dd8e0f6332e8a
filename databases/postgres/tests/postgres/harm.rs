//! The server and its other clients suffer nothing.

use std::pin::pin;
use std::task::{Context, Waker};

use kvwatch_postgres::Error;

use crate::cluster::{Cluster, until};
use crate::consumer::{
    Consumer, POLL, TABLE, await_error, delay_slot, followed, installed, slots, watched,
};
use crate::relay::Relay;

#[test]
fn abandoned_start_leaves_no_slot() {
    let db = installed("", TABLE);
    let mut writer = db.session();
    writer.run("BEGIN; SELECT txid_current()");
    let _writer = {
        let starting = pin!(watched(&db.url(), &["t"]).spawn_async());
        assert!(
            starting
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        );
        let writer = delay_slot(&db, writer);
        until("a slot", || slots(&db) == 1);
        writer
    };
    until("the slot to end", || slots(&db) == 0);
}

#[test]
fn quiet_table_holds_no_log() {
    let (db, mut consumer) = followed(&format!("{TABLE} CREATE DATABASE other"));
    let mut session = db.session();
    let written = session.run("\\c other\nCREATE TABLE o AS SELECT generate_series(1, 30000); SELECT pg_current_wal_lsn()");
    let released = format!(
        "CHECKPOINT; INSERT INTO o VALUES (1); SELECT restart_lsn >= '{written}' FROM pg_replication_slots"
    );
    until("the slot to advance", || session.run(&released) == "t");
    assert_eq!(consumer.after(&db, ""), 0);
}

#[test]
fn open_transaction_piles_up_no_log() {
    let db = installed("max_wal_size = 64MB", TABLE);
    let mut polling = Consumer::new(watched(&db.url(), &["t"]).or_poll(POLL), &["t"]);
    let mut waiting = Consumer::new(watched(&db.url(), &["t"]), &["t"]);
    let mut writer = db.session();
    writer.run("BEGIN; SELECT txid_current()");
    let starting = watched(&db.url(), &["t"]);
    let starting = std::thread::spawn(|| Consumer::new(starting, &["t"]));
    let mut writer = delay_slot(&db, writer);
    let process = writer.run("INSERT INTO t VALUES (3); SELECT pg_backend_pid()");
    until("a slot in the making", || slots(&db) == 3);
    db.sql(
        "DO $$ DECLARE start pg_lsn := pg_current_wal_lsn(); BEGIN
            WHILE pg_current_wal_lsn() - start < 257 << 20 LOOP
                PERFORM pg_logical_emit_message(false, '', ''), pg_switch_wal();
            END LOOP;
        END $$",
    );
    await_error(&waiting.driver, &format!("process {process}:"));
    until("polling", || {
        polling
            .driver
            .polling()
            .is_some_and(|it| it.cause.contains(&process))
    });
    until("the slots to end", || slots(&db) == 0);
    polling.after(&db, "DELETE FROM t WHERE id = 1");
    assert_eq!(slots(&db), 0);
    assert_eq!(waiting.after_in(&mut writer, "COMMIT"), 1);
    starting.join().unwrap().after(&db, "");
}

#[test]
fn status_names_tables_whose_writes_fail() {
    let db = Cluster::new("");
    let generated = "REPLICA IDENTITY FULL, ADD g int GENERATED ALWAYS AS (id)";
    for migration in [
        "DROP CONSTRAINT t_pkey",
        "DROP CONSTRAINT t_pkey, ADD PRIMARY KEY (id) DEFERRABLE",
        "REPLICA IDENTITY NOTHING",
        "REPLICA IDENTITY USING INDEX t_pkey",
        &format!("{generated} STORED"),
        // A virtual column, from 18 on.
        generated,
    ] {
        db.sql(&format!("DROP TABLE IF EXISTS t; {TABLE}"));
        let table = watched(&db.url(), &["t"]);
        table.install().unwrap();
        if db
            .session()
            .try_run(&format!("ALTER TABLE t {migration}"))
            .is_err()
        {
            assert_eq!(migration, generated);
        }
        let fails = db.session().try_run("UPDATE t SET v = 'x'").is_err();
        let report = format!("{:?}", table.status());
        assert_eq!(
            report.contains("kvwatch remove"),
            fails,
            "{migration}: {report}"
        );
        assert!(!(fails && migration.ends_with("STORED")));
    }
}

#[test]
fn read_deadlocks_no_migration() {
    let db = Cluster::new("");
    db.sql(&format!("{TABLE} CREATE TABLE u(LIKE t INCLUDING ALL)"));
    let mut consumer = Consumer::new(watched(&db.url(), &["t", "u"]).or_poll(POLL), &["t", "u"]);
    let mut migration = db.session();
    migration.run("BEGIN; ALTER TABLE u ADD c int");
    await_error(&consumer.driver, "until a table is unlocked");
    consumer.after_in(&mut migration, "ALTER TABLE t ADD c int; COMMIT");
}

#[test]
fn stalled_read_holds_no_lock() {
    let polled = Cluster::new("");
    polled.sql(TABLE);
    for db in [installed("", TABLE), polled] {
        let relay = Relay::new(&db);
        let mut consumer = Consumer::new(watched(&relay.url(), &["t"]).or_poll(POLL), &["t"]);
        relay.freeze_at("FETCH", || _ = db.sql("ALTER TABLE t ADD c int"));
        db.sql("BEGIN; LOCK TABLE t NOWAIT; ALTER TABLE t ADD d int DEFAULT 1; COMMIT");
        relay.freeze(false);
        consumer.after(&db, "UPDATE t SET c = 2");
    }
}

#[test]
fn start_survives_a_type_dropped_during_its_fetch() {
    for (definition, column, value) in [
        ("TYPE old AS ENUM('a')", "old", "a"),
        ("TYPE old AS (a int)", "old", "(1)"),
        ("DOMAIN old AS text", "old[]", "{a}"),
    ] {
        let table = format!("CREATE TABLE t(id int PRIMARY KEY, v {column})");
        let db = installed(
            "",
            &format!("CREATE {definition}; {table}; INSERT INTO t VALUES(1, '{value}')"),
        );
        let relay = Relay::new(&db);
        std::thread::scope(|scope| {
            let (url, mut start) = (relay.url(), None);
            let spawn = move || watched(&url, &["t"]).spawn().map(drop);
            relay.freeze_at("FETCH", || start = Some(scope.spawn(spawn)));
            db.sql("ALTER TABLE t ALTER v TYPE text; DROP TYPE old");
            relay.freeze(false);
            start.unwrap().join().unwrap().unwrap();
        });
    }
}

#[test]
fn install_breaks_no_writer() {
    let db = Cluster::new("");
    for (definition, remedy) in [
        ("(id int)", "no primary key"),
        ("(id int NOT NULL UNIQUE) PARTITION BY LIST (id); CREATE TABLE p PARTITION OF t DEFAULT;
            ALTER TABLE t REPLICA IDENTITY FULL; ALTER TABLE p REPLICA IDENTITY FULL", "no primary key"),
        ("(id int PRIMARY KEY DEFERRABLE)", "NOT DEFERRABLE"),
        (
            "(id int PRIMARY KEY); ALTER TABLE t REPLICA IDENTITY NOTHING",
            "IDENTITY DEFAULT",
        ),
        (
            "(id int PRIMARY KEY); ALTER TABLE t SET UNLOGGED",
            "SET LOGGED",
        ),
        (
            "(id int PRIMARY KEY); CREATE TABLE child() INHERITS (t)",
            "partitions",
        ),
        // PostgreSQL 18 refuses the updates of this one, unless the publication has the generated column.
        (
            "(id int PRIMARY KEY, g int GENERATED ALWAYS AS (id) STORED); ALTER TABLE t REPLICA IDENTITY FULL",
            "",
        ),
    ] {
        db.sql(&format!(
            "DROP TABLE IF EXISTS t CASCADE; CREATE TABLE t{definition}; INSERT INTO t VALUES (1)"
        ));
        let refusal = watched(&db.url(), &["t"])
            .install()
            .err()
            .map(|it| it.to_string());
        assert!(
            refusal.as_deref().unwrap_or("").contains(remedy),
            "{definition}: {refusal:?}"
        );
        db.sql("UPDATE t SET id = 2; DELETE FROM t");
    }
}

#[test]
fn remove_frees_a_table_without_a_key() {
    let (db, mut consumer) = followed(&format!(
        "{TABLE} CREATE TABLE u(LIKE t INCLUDING ALL); CREATE PUBLICATION theirs"
    ));
    consumer.after(&db, "ALTER TABLE t DROP v, ADD g int GENERATED ALWAYS AS (id) STORED; UPDATE t SET id = id + 10");
    watched(&db.url(), &["t", "u"]).install().unwrap();
    db.sql("ALTER TABLE t DROP CONSTRAINT t_pkey");
    assert!(db.session().try_run("UPDATE t SET id = id + 10").is_err());
    let report = watched(&db.url(), &[]).status().unwrap();
    assert!(
        report.obstacles[0].remedy.contains("primary key") && report.tables[0].name == "u",
        "{report:?}"
    );
    assert_eq!(watched(&db.url(), &["t"]).remove().unwrap(), ["t"]);
    db.sql("UPDATE t SET id = id + 10; DROP TABLE u");
    assert!(watched(&db.url(), &[]).remove().unwrap().is_empty());
    assert_eq!(db.sql("SELECT pubname FROM pg_publication"), "theirs");
    assert!(matches!(
        watched(&db.url(), &[]).install(),
        Err(Error::NothingWatched)
    ));
}

/// Creates tables whose column needs every kind of quoting, and polls them as a role that may only read.
fn poll_many_tables(db: &Cluster, count: usize) -> Consumer {
    let names = Vec::from_iter((0..count).map(|nth| format!("t{nth}")));
    let create = |name: &String| {
        format!(
            r#"CREATE TABLE {name}(id int PRIMARY KEY, "v'$$" text); INSERT INTO {name} VALUES (1, '{name}');"#
        )
    };
    db.sql(&String::from_iter(names.iter().map(create)));
    db.sql("CREATE ROLE r LOGIN; GRANT SELECT ON ALL TABLES IN SCHEMA public TO r");
    let names = Vec::from_iter(names.iter().map(String::as_str));
    let mut consumer = Consumer::new(watched(&db.url_of("r"), &names).or_poll(POLL), &names);
    assert_eq!(consumer.after(db, "INSERT INTO t7 VALUES (2)"), 0);
    consumer
}

#[cfg(target_os = "linux")]
#[test]
fn many_tables_take_little_server_memory() {
    let db = Cluster::new("");
    let _consumer = poll_many_tables(&db, 300);
    let process = db
        .sql("SELECT pid FROM pg_stat_activity WHERE usename = 'r' ORDER BY backend_start LIMIT 1");
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
    let mebibytes = |field: &str| {
        let (_, rest) = status.split_once(field).unwrap();
        let kibibytes: u64 = rest.split_whitespace().next().unwrap().parse().unwrap();
        kibibytes >> 10
    };
    let peak = mebibytes("VmHWM:") - mebibytes("RssShmem:") - mebibytes("RssFile:");
    assert!(peak < 130, "{peak} MiB");
}

#[test]
fn many_tables_need_no_plpgsql() {
    let db = Cluster::new("");
    db.sql("REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC");
    poll_many_tables(&db, 60);
}
