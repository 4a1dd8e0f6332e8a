//! Loads of single tables into a permanent slot, and former names of columns.

use std::process::Output;

use serde_json::{Value, json};

use super::Database;
use crate::support::json::parse;
use crate::support::lines::lines;

#[track_caller]
fn strings(list: &Value) -> Vec<&str> {
    let items = list.as_array().unwrap().iter();
    items.map(|item| item.as_str().unwrap()).collect()
}

/// Sorts the lines by table, because a later release may load the tables in another order.
fn by_table(lines: &[Value]) -> Vec<&Value> {
    let mut sorted = Vec::from_iter(lines);
    sorted.sort_by_key(|&line| {
        let name = line["table"].as_str().or(line["key"].as_str())?;
        name.split('/').next()
    });
    sorted
}

/// Returns the tables for which the warnings advise `--load`.
fn advised_loads(warnings: &str) -> Vec<&str> {
    let names = warnings.split("--load ").skip(1).filter_map(|rest| {
        let mut words = rest
            .trim_start_matches("public.")
            .split(|letter: char| !letter.is_alphanumeric());
        words.next()
    });
    let mut names = Vec::from_iter(names);
    names.sort_unstable();
    names.dedup();
    names
}

/// Replaces the former names in a sample's `--columns` by answers. Lines then have the names of their commits.
fn replace_former_names(name: &str, expected: &mut Value) {
    let words = match name {
        "former_names" => {
            expected["lines"][0]["row"] = json!({"id": 11, "title": "as title"});
            expected["lines"][1]["row"] = json!({"id": 12, "heading": "as heading"});
            "tail --columns docs=name,topic --earlier docs=id,title,-price@5d1fb596 \
             --earlier docs=id,-price,heading@5d1fb596 --earlier docs=id,-price,name,topic@5d1fb596"
        }
        "same_name" => "run --columns docs=title --earlier docs=id,title,-price@11437047 -- cat",
        _ => return,
    };
    expected["words"] = words.split(' ').collect();
}

fn check_slot(name: &str) {
    let database = Database::new("9cf17826", "index");
    let Database {
        directory, slot, ..
    } = &database;
    let mut expected = parse(&directory.read("expected.json"))[name].take();
    replace_former_names(name, &mut expected);
    // The scripts share variables, so they need one session.
    let mut script = directory.read("schema.sql");
    script.extend(
        strings(&expected["files"])
            .iter()
            .map(|file| directory.read(file)),
    );
    database.sql(&script);

    let run = |subcommand: &str, arguments: &str| -> Output {
        database.wait_until_idle();
        let line = format!("{subcommand} {slot} {arguments}");
        directory.command(&line).output().unwrap()
    };

    let warnings = String::from_utf8(run("status", "").stderr).unwrap();
    assert_eq!(
        advised_loads(&warnings),
        strings(&expected["warns of"]),
        "{warnings}"
    );
    // A plain `install` must order no load.
    directory.run(&format!("install {slot}"));
    if let Some(flags) = expected.get("install") {
        directory.run(&format!("install {slot} {}", strings(flags).join(" ")));
    }

    let words = strings(&expected["words"]);
    // The sample's release had no lists.
    let has_choice = words.get(1) == Some(&"--columns");
    if has_choice {
        database.run("install", &format!("--columns {}", words[2]));
    }
    let done = run(words[0], &format!("--once {}", words[1..].join(" ")));
    // The sample's release only warned of a table that needs a load.
    let needs_load = !strings(&expected["warns of"]).is_empty();
    let status = if needs_load {
        json!(1)
    } else {
        expected["status"].clone()
    };
    assert_eq!(json!(done.status.code()), status, "{done:?}");
    let passed = lines(str::from_utf8(&done.stdout).unwrap());
    let expected_lines = expected["lines"].as_array().unwrap();
    assert_eq!(by_table(&passed), by_table(expected_lines));
    assert_eq!(passed.last(), expected_lines.last());

    if has_choice {
        database.run("install", "--columns docs=*");
    }
    let done = run("tail", "--once");
    assert_eq!(done.status.success(), !needs_load, "{done:?}");
    assert_eq!(
        json!(lines(str::from_utf8(&done.stdout).unwrap())),
        expected["left"]
    );
}

#[test]
fn accepts_a_record_with_structures() {
    check_slot("loaded");
}

#[test]
fn load_flag_orders_single_tables() {
    check_slot("flag");
}

#[test]
fn begins_the_loads_of_version_3() {
    check_slot("ordered");
}

#[test]
fn resumes_a_table_without_another_truncate() {
    check_slot("halfway");
}

#[test]
fn warns_of_migrated_tables() {
    check_slot("migrated");
}

#[test]
fn loads_a_table_migrated_after_its_order() {
    check_slot("migrated_after_an_order");
}

#[test]
fn passes_values_of_former_names() {
    check_slot("former_names");
}

#[test]
fn stops_without_a_former_name() {
    check_slot("no_former_name");
}

#[test]
fn passes_both_columns_of_a_reused_name() {
    check_slot("same_name");
}
