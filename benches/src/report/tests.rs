//! The README, the summary and the appendix show figures of the same run.

use std::fs;
use std::path::Path;

use clap::ValueEnum;

use super::page;
use crate::row::{RowSpec, Unit};
use crate::workloads::{Scale, Workload};

fn read(file: &str) -> String {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    fs::read_to_string(docs.join(file)).unwrap()
}

/// The rows that the summary shows too.
fn headline_rows() -> Vec<RowSpec> {
    let scale = Scale {
        quick: false,
        steps_per_ms: 1,
    };
    let workloads = Workload::value_variants().iter();
    let groups = workloads.flat_map(|workload| workload.groups(scale));
    let rows = groups.flat_map(|group| group.rows);
    rows.filter(|row| row.headline.is_some()).collect()
}

/// The other cells of the table row with this first cell, without emphasis.
fn cells(page: &str, first: &str) -> Option<Vec<String>> {
    let start = format!("| {first} | ");
    let line = page.lines().find_map(|line| line.strip_prefix(&start))?;
    let cells = line.split('|').map(|cell| cell.trim().replace("**", ""));
    Some(cells.collect())
}

/// Converts a figure of the summary, such as `42.0 ms`, to the unit of its row.
fn in_unit(figure: &str, unit: Unit) -> f64 {
    let (number, name) = figure.split_once(' ').unwrap();
    let factor = match (unit, name) {
        (Unit::Nanoseconds, "ms") => 1e6,
        (Unit::Nanoseconds, "µs") | (Unit::Microseconds, "ms") => 1e3,
        _ => 1.0,
    };
    number.parse::<f64>().unwrap() * factor
}

#[test]
fn readme_repeats_the_summary() {
    let summary = read(page::FILE);
    let readme = read(page::README);
    let (_, section) = readme.split_once(page::README_HEADING).unwrap();
    let table = section.trim_start().split("\n\n").next().unwrap();
    let names = table.lines().skip(2).map(|line| line.split('|').nth(1));
    let names = Vec::from_iter(names.map(|name| name.unwrap().trim()));
    assert!(!names.is_empty());
    for name in names {
        let short = cells(table, name).unwrap();
        let full = cells(&summary, name).or_else(|| cells(&summary, &format!("{name}, p50")));
        let full = full.expect(name);
        assert_eq!(short[0], full[0]);
        let peers = [format!("d-engine: {}", short[1]), short[2].clone()];
        assert!(peers.contains(&full[1]), "{name}: {peers:?}");
    }
}

#[test]
fn summary_repeats_the_appendix() {
    let summary = read(page::FILE);
    let appendix = read(&format!("{}/{}", page::APPENDIX_DIRECTORY, page::APPENDIX));
    // The appendix has only an overview of the sweep.
    for row in headline_rows().iter().filter(|row| row.cell.is_none()) {
        let short = cells(&summary, row.headline.unwrap()).expect(&row.name);
        let title = format!("{}, {}", row.name, page::unit_name(row.unit));
        let full = cells(&appendix, &title).expect(&row.name);
        let (peer, figure) = short[1].split_once(": ").unwrap();
        let best = full[1].split(", ").next().unwrap();
        let best = best.strip_prefix(peer).expect(&row.name).trim();
        for (short, full) in [(&*short[0], &*full[0]), (figure, best)] {
            // The summary rounds to three digits.
            let ratio = in_unit(short, row.unit) / full.parse::<f64>().unwrap();
            assert!((ratio - 1.0).abs() < 0.01, "{title}: {short} and {full}");
        }
    }
}
