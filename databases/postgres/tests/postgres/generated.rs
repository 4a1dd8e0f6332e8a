//! Seeded histories of schemas, statements and migrations.
//!
//! `KVWATCH_PG_HISTORIES` sets their number, and `KVWATCH_PG_SEED` the first seed.

use fastrand::Rng;

use crate::bulk::{BULK, STREAMS_EARLY, UNWATCHED};
use crate::cluster::{Cluster, Session, until};
use crate::consumer::{Consumer, LARGE, POLL, watched};
use crate::rows::{TYPES, VALUES};

const STEPS: usize = 30;
/// Types of keys, each with an expression that turns the integer `#` into a value.
const KEYS: [(&str, &str); 6] = [
    ("int", "#"),
    (
        "text",
        "(ARRAY['7', '', 'a,b', '%2C', 'NULL', 'é/', '''x'''])[# % 7 + 1] || repeat('0', # / 7)",
    ),
    ("numeric", "# * 0.50"),
    ("float8", "# / 2.0"),
    ("bytea", "int4send(#)"),
    ("timestamptz", "to_timestamp(#)"),
];

struct Table {
    name: String,
    /// The expression of the second key column, if there is one. The first is the integer `id`.
    key: Option<&'static str>,
    is_partitioned: bool,
    /// Each column's name, and its type as an index of `VALUES`.
    columns: Vec<(String, usize)>,
}

struct History {
    random: Rng,
    session: Session,
    /// Keeps a streamed transaction open around some of the steps.
    other: Session,
    tables: Vec<Table>,
    names: usize,
    succeeded: usize,
}

impl History {
    fn fresh_name(&mut self) -> String {
        self.names += 1;
        let form = self
            .random
            .choice(["c#", "\"Odd \"\"#\"", "\"é.#\""])
            .unwrap();
        form.replace('#', &self.names.to_string())
    }

    fn value(&mut self, kind: usize) -> String {
        let (kind, literals) = VALUES[kind];
        match self.random.u8(..6) {
            0 => "NULL".to_owned(),
            1..4 if kind == "text" => LARGE.to_owned(),
            _ => format!("'{}'", self.random.choice(literals).unwrap()),
        }
    }

    fn column(&mut self) -> (String, usize) {
        let text = VALUES.iter().position(|it| it.0 == "text").unwrap();
        (
            self.fresh_name(),
            if self.random.u8(..4) == 0 {
                text
            } else {
                self.random.usize(..VALUES.len())
            },
        )
    }

    fn create_table(&mut self) {
        let (name, key) = (
            self.fresh_name(),
            self.random.choice(KEYS).filter(|_| self.random.bool()),
        );
        let columns = Vec::from_iter((0..self.random.u8(1..5)).map(|_| self.column()));
        let list: String = columns
            .iter()
            .map(|(name, kind)| format!("{name} {}, ", VALUES[*kind].0))
            .collect();
        let primary = key.map_or("PRIMARY KEY(id)".to_owned(), |(kind, _)| {
            format!("k {kind}, PRIMARY KEY(k, id)")
        });
        let (mut sql, is_partitioned) = (
            format!("CREATE TABLE {name}({list} id int, {primary})"),
            self.random.u8(..3) == 0,
        );
        if is_partitioned {
            let number = self.names;
            sql += &format!(
                " PARTITION BY RANGE(id); CREATE TABLE low{number} PARTITION OF {name} FOR VALUES FROM (0) TO (8);
                CREATE TABLE high{number} PARTITION OF {name} DEFAULT"
            );
        }
        if self.random.u8(..4) == 0 {
            sql += &format!("; ALTER TABLE {name} REPLICA IDENTITY FULL");
        }
        self.session.run(&sql);
        self.tables.push(Table {
            name,
            key: key.map(|it| it.1),
            is_partitioned,
            columns,
        });
    }

    /// A statement that may violate the primary key.
    fn write(&mut self) -> String {
        let table = &self.tables[self.random.usize(..self.tables.len())];
        let (name, key) = (table.name.clone(), table.key);
        let (column, kind) = self.random.choice(&table.columns).unwrap().clone();
        let (value, id, count) = (self.value(kind), self.random.u8(..16), self.random.u8(..5));
        let (keys, second) = key.map_or(("id", String::new()), |it| {
            ("id, k", format!(", {}", it.replace('#', "i")))
        });
        let insert = format!(
            "INSERT INTO {name}({column}, {keys}) SELECT {value}, i{second} FROM generate_series({id}, {id} + {count}) i"
        );
        let some = format!("WHERE id BETWEEN {id} AND {id} + {count}");
        match (self.random.u8(..9), key) {
            (0, _) => insert,
            (1, _) => format!("{insert} ON CONFLICT DO NOTHING"),
            (2 | 3, _) => {
                format!("{insert} ON CONFLICT ({keys}) DO UPDATE SET {column} = excluded.{column}")
            }
            (4, _) => format!("UPDATE {name} SET {column} = {value} {some}"),
            (5, Some(key)) => format!(
                "UPDATE {name} SET k = {} {some}",
                key.replace('#', &id.to_string())
            ),
            (5 | 6, _) => format!("UPDATE {name} SET id = (id + 7) % 20 {some}"),
            (7, _) => format!("UPDATE {name} SET id = id"),
            _ => format!("DELETE FROM {name} {some}"),
        }
    }

    /// A savepoint with others inside, each of which may be streamed, and then released or rolled back.
    fn savepoint(&mut self, depth: u8) -> String {
        let parts = [(); 3].map(|()| match self.random.u8(..4) {
            0 => BULK.to_owned(),
            1 if depth > 0 => self.savepoint(depth - 1),
            _ => self.write(),
        });
        let end = self.random.choice(["RELEASE", "ROLLBACK TO"]).unwrap();
        format!("SAVEPOINT s{depth}; {}; {end} s{depth}", parts.join("; "))
    }

    /// Takes a step while a streamed transaction is open. That one inserts a new key, so neither blocks the other.
    fn interleaved_step(&mut self, id: usize) {
        let Table { name, key, .. } = self.random.choice(&self.tables).unwrap();
        let row = key.map_or(format!("(id) VALUES ({id})"), |key| {
            format!("(id, k) VALUES ({id}, {})", key.replace('#', "1"))
        });
        self.other
            .run(&format!("BEGIN; INSERT INTO {name}{row}; {BULK}"));
        self.step(false);
        self.other
            .run(self.random.choice(["COMMIT", "ROLLBACK"]).unwrap());
    }

    fn transaction(&mut self) -> String {
        let [one, two, three] = [(); 3].map(|()| match self.random.u8(..4) {
            0 => format!("{}; {BULK}", self.write()),
            _ => self.write(),
        });
        match self.random.u8(..9) {
            0 => format!("{one}; {two}; {three}"),
            1 => format!("BEGIN; {one}; {two}; ROLLBACK"),
            2 => format!("BEGIN; {one}; SAVEPOINT s; {two}; ROLLBACK TO s; {three}; COMMIT"),
            3 => format!("BEGIN; {one}; SAVEPOINT s; {two}; RELEASE s; COMMIT"),
            4 => format!("BEGIN; {one}; PREPARE TRANSACTION 'p'; COMMIT PREPARED 'p'"),
            5 => format!("BEGIN; {one}; PREPARE TRANSACTION 'p'; ROLLBACK PREPARED 'p'"),
            6 | 7 => format!(
                "BEGIN; {}; {}; COMMIT",
                self.savepoint(2),
                self.savepoint(1)
            ),
            _ => format!("BEGIN; {one}; {two}; {three}; COMMIT"),
        }
    }

    fn migration(&mut self) -> String {
        let (nth, new) = (self.random.usize(..self.tables.len()), self.column());
        let default = self.value(new.1).replace(LARGE, "'short'");
        let (table, kind) = (&mut self.tables[nth], VALUES[new.1].0);
        let (name, at) = (&table.name, self.random.usize(..table.columns.len()));
        let (alter, old) = (format!("ALTER TABLE {name}"), table.columns[at].0.clone());
        match self.random.u8(..9) {
            0 if table.columns.len() > 1 => format!("{alter} DROP {}", table.columns.remove(at).0),
            1 => {
                table.columns[at].0.clone_from(&new.0);
                format!("{alter} RENAME {old} TO {}", new.0)
            }
            2 => {
                table.columns[at].1 = new.1;
                format!("{alter} ALTER {old} DROP DEFAULT, ALTER {old} TYPE {kind} USING {default}")
            }
            3 => format!("TRUNCATE {name}"),
            4 => "ALTER TYPE mood RENAME VALUE 'ok' TO 'x'; ALTER TYPE mood RENAME VALUE 'sad' TO 'ok';
                ALTER TYPE mood RENAME VALUE 'x' TO 'sad'"
                .to_owned(),
            5 if !table.is_partitioned => format!("{alter} REPLICA IDENTITY FULL"),
            5 => {
                let (new, id) = (format!("part{}", self.names), 1_000 + self.names);
                let create = format!("CREATE TABLE {new} PARTITION OF {name} FOR VALUES FROM ({id}) TO ({id} + 1)");
                let fill = format!("UPDATE {name} SET id = {id} WHERE id = (SELECT min(id) FROM {name})");
                let ends = ["TRUNCATE", "DROP TABLE", &format!("{alter} DETACH PARTITION")];
                let end = format!("{} {new}", ends[self.random.usize(..3)]);
                [create, fill, end][..self.random.usize(1..=3)].join("; ")
            }
            6 => format!("{alter} RENAME TO away; DELETE FROM away WHERE id < 5; ALTER TABLE away RENAME TO {name}"),
            _ => {
                table.columns.push(new.clone());
                format!("{alter} ADD {} {kind} DEFAULT {default}", new.0)
            }
        }
    }

    fn step(&mut self, may_migrate: bool) {
        if may_migrate && self.random.u8(..8) == 0 {
            let migration = self.migration();
            self.session.run(&format!("BEGIN; {migration}; COMMIT"));
            return;
        }
        let sql = self.transaction();
        match self.session.try_run(&sql) {
            Ok(_) => self.succeeded += 1,
            Err(error) => {
                let expected = [
                    "duplicate key",
                    "transaction is aborted",
                    "prepared transaction",
                    "savepoint",
                ];
                assert!(
                    expected.iter().any(|it| error.contains(it)),
                    "{sql}: {error}"
                );
            }
        }
    }
}

fn check(db: &Cluster, seed: u64) {
    println!("KVWATCH_PG_SEED={seed}");
    let (migrates, polls) = (seed % 2 == 1, seed % 8 >= 6);
    let mut history = History {
        random: Rng::with_seed(seed),
        session: db.session(),
        other: db.session(),
        tables: Vec::new(),
        names: 0,
        succeeded: 0,
    };
    history.session.run(&format!(
        "DROP SCHEMA public CASCADE; CREATE SCHEMA public; {TYPES} {UNWATCHED}"
    ));
    (0..history.random.u8(1..4)).for_each(|_| history.create_table());
    (0..5).for_each(|_| history.step(false));
    let names = Vec::from_iter(history.tables.iter().map(|it| it.name.clone()));
    let names = Vec::from_iter(names.iter().map(String::as_str));
    let mut source = watched(&db.url(), &names);
    match polls {
        true => source = source.or_poll(POLL),
        false => source.install().unwrap(),
    }
    let (mut consumer, mut lags) = (Consumer::new(source, &names), 0);
    for step in 1..=STEPS {
        if step % 7 == 0 {
            history.interleaved_step(100 + step);
        } else {
            history.step(migrates);
        }
        if step % 10 == 0 {
            lags += consumer.after_in(&mut history.session, "");
        }
    }
    assert!(migrates && !polls || lags == 0, "{lags} lags");
    if !migrates && !polls {
        let streams = "SELECT sum(stream_txns) > 0 FROM pg_stat_replication_slots";
        until("a streamed transaction", || {
            history.session.run(streams) == "t"
        });
    }
    assert!(history.succeeded > STEPS / 4);
    watched(&db.url(), &[]).remove().unwrap();
}

#[test]
fn mirror_equals_the_tables_after_any_history() {
    let setting =
        |name, default| std::env::var(name).map_or(default, |it| it.parse::<u64>().unwrap());
    let db = Cluster::new(STREAMS_EARLY);
    let first = setting("KVWATCH_PG_SEED", 0);
    for seed in first..first + setting("KVWATCH_PG_HISTORIES", 16) {
        check(&db, seed);
    }
}
