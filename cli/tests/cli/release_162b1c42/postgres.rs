//! Slots with a state or with old rows. The stored slots are checked as by `postgres/check_samples.py` in the archive.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{RELEASE, keys, lines, write_refusing_job};
use crate::cluster::Cluster;
use crate::json::parse;
use crate::run::{Directory, eventually};

const CHANGES: &[&str] = &["put", "delete", "truncate"];
const BOUNDS: &[&str] = &["reset", "ready"];
const KNOWN: &[&str] = &["put", "delete", "truncate", "reset", "state", "ready"];

/// A cluster whose database belongs to `app`, which is no superuser.
struct Database {
    cluster: Cluster,
    directory: Directory,
    /// The arguments that name the slot.
    slot: String,
}

impl Database {
    fn new(slot: &str) -> Self {
        let cluster = Cluster::new("max_slot_wal_keep_size = 1GB");
        cluster.sql("CREATE ROLE app LOGIN REPLICATION; ALTER DATABASE postgres OWNER TO app");
        Self {
            slot: format!("{} --slot {slot}", cluster.url_of("app")),
            directory: Directory::sample(RELEASE, "postgres"),
            cluster,
        }
    }

    /// Returns a database with the sample's tables, and without a slot.
    fn with_tables() -> Self {
        let database = Self::new("index");
        database.load("schema.sql");
        database
    }

    #[track_caller]
    fn sql(&self, statements: &str) {
        self.cluster.sql(&format!("SET ROLE app;\n{statements}"));
    }

    fn load(&self, name: &str) {
        self.sql(&self.directory.read(name));
    }

    /// Runs a subcommand on the slot, once the server has noticed that the last consumer has left.
    #[track_caller]
    fn run(&self, subcommand: &str, arguments: &str) -> String {
        let active = "SELECT count(*) FROM pg_replication_slots WHERE active";
        eventually(|| (self.cluster.sql(active) == "0").then_some(()));
        self.directory
            .run(&format!("{subcommand} {} {arguments}", self.slot))
    }

    /// Checks that the next lines are one whole load of these keys.
    #[track_caller]
    fn assert_loads(&self, expected: &[&str]) {
        let output = self.run("tail", "--once");
        let mut types = types(&output, KNOWN);
        types.dedup_by(|one, other| one == "state" && other == "state");
        assert_eq!(types, ["reset", "state", "ready"], "{output}");
        let mut keys = keys(&output, &["state"]);
        keys.sort();
        assert_eq!(keys, expected);
    }

    /// Positions and times differ on each server. A change gets its transaction's number, and `now` for a recent time.
    fn normalized_changes(&self, output: &str) -> Vec<Value> {
        let mut session = self.cluster.session();
        let mut changes = lines(output, CHANGES);
        let mut positions = Vec::new();
        for change in &mut changes {
            let position: u64 = change["revision"].as_str().unwrap().parse().unwrap();
            if positions.last() != Some(&position) {
                positions.push(position);
            }
            let number = format!("#{}", positions.len());
            let spelled = format!("{:X}/{:X}", position >> 32, position & 0xffff_ffff);
            change["id"] = json!(change["id"].as_str().unwrap().replace(&spelled, &number));
            change["revision"] = json!(number);

            let time = change["time"].as_str().unwrap();
            let is_recent = format!("SELECT abs(extract(epoch FROM now() - '{time}')) < 3600");
            if time.contains('T') && time.ends_with('Z') && session.run(&is_recent) == "t" {
                change["time"] = json!("now");
            }
        }
        assert!(positions.is_sorted(), "{positions:?}");
        changes
    }
}

fn types(output: &str, wanted: &[&str]) -> Vec<String> {
    let kind = |line: &Value| line["type"].as_str().unwrap().to_owned();
    lines(output, wanted).iter().map(kind).collect()
}

/// Stores each row under its key, as an index does.
fn apply(mut index: Value, output: &str) -> Value {
    let rows = index.as_object_mut().unwrap();
    for line in lines(output, &["reset", "state", "put", "delete"]) {
        let Some(key) = line["key"].as_str() else {
            rows.clear();
            continue;
        };
        if line["type"] == "delete" {
            rows.remove(key);
        } else {
            rows.insert(key.to_owned(), line["row"].clone());
        }
    }
    index
}

fn check_lines(database: &Database, output: &str, expected: &str) {
    let changes = database.normalized_changes(output);
    let expected_changes = lines(expected, CHANGES);
    assert_eq!(changes.len(), expected_changes.len(), "{output}");
    for (mut change, expected) in changes.into_iter().zip(expected_changes) {
        // A line may gain fields, except for the two whose absence has a meaning.
        let fields = change.as_object_mut().unwrap();
        fields.retain(|name, _| {
            expected.get(name).is_some() || name == "prev" || name == "unchanged"
        });
        assert_eq!(change, expected);
    }
    assert_eq!(types(output, BOUNDS), types(expected, BOUNDS));

    // The pages may be cut and ordered differently.
    let loaded = |output| BTreeSet::from_iter(keys(output, &["state"]));
    assert_eq!(loaded(output), loaded(expected));
    let states = lines(output, &["state"]);
    assert!(
        states.iter().all(|line| line.get("id").is_none()),
        "{output}"
    );
}

fn check_consumer(name: &str) {
    let expected = parse(&Directory::sample(RELEASE, "postgres").read("expected.json"));
    let consumer = &expected["consumers"][name];
    let strings = |field| serde_json::from_value::<Vec<String>>(consumer[field].clone()).unwrap();
    let database = Database::new(consumer["slot"].as_str().unwrap());
    for file in strings("files") {
        database.load(&file);
    }
    let words = strings("words");
    let consume = || database.run(&words[0], &format!("--once {}", words[1..].join(" ")));

    database.run("status", "");
    // This must order no load, because nothing that the record describes has changed.
    database.run("install", "");
    let output = consume();
    let expected_lines = consumer["lines"].as_array().unwrap().iter();
    let expected_lines: Vec<_> = expected_lines.map(Value::to_string).collect();
    check_lines(&database, &output, &expected_lines.join("\n"));
    if let Some(handled) = consumer.get("handled") {
        assert_eq!(apply(handled.clone(), &output), expected["rows"]);
    }

    let repeated = lines(&consume(), KNOWN);
    assert!(repeated.is_empty(), "{repeated:?}");
    database.run("remove", "");
    let left = "SELECT slot_name FROM pg_replication_slots; SELECT pubname FROM pg_publication";
    assert_eq!(database.cluster.sql(left), "");
}

#[test]
fn begins_the_ordered_load() {
    check_consumer("ordered");
}

#[test]
fn resumes_a_load_at_its_stored_request() {
    check_consumer("halfway");
}

#[test]
fn passes_old_rows_and_keyless_tables() {
    check_consumer("prev");
}

#[test]
fn hides_columns_in_old_rows() {
    check_consumer("hidden");
}

#[test]
fn state_and_new_tables_order_whole_loads() {
    let database = Database::with_tables();
    database.run("install", "--state --table docs");
    database.assert_loads(&["docs/1", "docs/2"]);
    database.run("install", "--state");
    database.assert_loads(&["docs/1", "docs/2"]);
    database.run("install", "--table notes");
    database.assert_loads(&["docs/1", "docs/2", "notes/1"]);
}

#[test]
fn status_fails_after_missed_changes() {
    let database = Database::with_tables();
    database.load("audit.sql");
    let status = format!("status {} --slot audit", database.cluster.url_of("app"));
    assert_eq!(database.directory.status(&status), Some(0));
    database.sql("ALTER PUBLICATION slot_audit_kvwatch DROP TABLE notes");
    assert_eq!(database.directory.status(&status), Some(1));
}

#[test]
fn another_role_completes_the_printed_statement() {
    let database = Database::with_tables();
    let cluster = &database.cluster;
    cluster.sql(
        "ALTER ROLE app NOREPLICATION;
         CREATE ROLE reader LOGIN REPLICATION;
         GRANT SELECT ON notes TO reader",
    );
    database.sql(&database.run("install", "--table notes --sql"));
    let slot = format!("{} --slot index", cluster.url_of("reader"));
    database
        .directory
        .run(&format!("install {slot} --table notes"));
    database.sql("UPDATE notes SET note = 'second'");
    let output = database.directory.run(&format!("tail {slot} --once"));
    assert_eq!(keys(&output, CHANGES), ["notes/1"]);
}

#[test]
fn confirms_a_row_that_was_set_aside() {
    let database = Database::with_tables();
    write_refusing_job(&database.directory);
    database.run("install", "--table prices");
    database.sql("INSERT INTO prices(item) VALUES ('tea'), ('bad'), ('milk')");
    let output = database.run("run", "--once --dead-letters refused.jsonl -- sh job.sh");
    assert_eq!(keys(&output, CHANGES), ["prices/tea", "prices/milk"]);
    let letters = database.directory.read("refused.jsonl");
    assert_eq!(keys(&letters, CHANGES), ["prices/bad"]);
    let repeated = lines(&database.run("tail", "--once"), KNOWN);
    assert!(repeated.is_empty(), "{repeated:?}");
}
