//! Rules, rows and claims together, without a database or a connection.

use std::iter;
use std::sync::Arc;

use clap::Parser as _;
use kvwatch::Selector;
use kvwatch::mirror::{Snapshot, View};
use kvwatch_http::terms::Lease as _;
use kvwatch_rows::derived::Derivation as _;
use kvwatch_rows::schema::{Column, Schema};
use kvwatch_rows::{RekeyError, table};
use serde_json::{Value, json};

use super::{Catalog, Grants, LeaseError, Plan, Rows, resolve};
use crate::args::Command;

/// Serves the tables `t` and `u`, which have the columns `id`, `a` and `b`.
struct Server {
    grants: Arc<Grants>,
    state: View,
}

impl Server {
    fn followed() -> Selector {
        Selector::any(["t", "u"].map(table))
    }

    fn plan(lines: &[&str]) -> Plan {
        Self::plan_for(&["t", "u"], lines)
    }

    fn plan_for(tables: &[&str], lines: &[&str]) -> Plan {
        let flags = lines
            .iter()
            .map(|line| format!("--{}", line.replacen(' ', "=", 1)));
        let words = ["kvwatch", "serve", "app.db"].map(str::to_owned);
        let Command::Serve(mut args) = Command::parse_from(words.into_iter().chain(flags)) else {
            unreachable!("the command is `serve`");
        };
        args.read_rules().unwrap();
        let columns = ["id", "a", "b"].map(|name| Column {
            name: name.into(),
            in_key: (name == "id").then_some(0),
            ..Column::default()
        });
        let schema = Schema::default();
        for name in tables {
            schema.set(name, columns.clone());
        }
        let followed = Selector::any(tables.iter().map(|name| table(name)));
        let catalog = Catalog::read(&followed, Some(&schema), None);
        resolve(&args.keys, &catalog).unwrap().0
    }

    fn new(lines: &[&str], rows: &[(&str, Value, Value)]) -> Self {
        let plan = Self::plan(lines);
        let mut original = Snapshot::at(1);
        for (id, (table, a, b)) in rows.iter().enumerate() {
            original.insert(
                format!("{table}/{id}"),
                json!({"id": id, "a": a, "b": b}).to_string(),
            );
        }
        let original = original.into_view();
        let grants = Grants::new(&plan.policy, &plan.selector).unwrap();
        let mut rows = Rows::new(plan.policy, Some(Arc::clone(&grants)));
        rows.start(&Self::followed(), &original).unwrap();
        let state = rows.reader()(&original, &Selector::all())
            .unwrap()
            .into_view();
        Self { grants, state }
    }

    fn keys(&self, token: &Value) -> Result<Vec<String>, LeaseError> {
        let granted = self
            .grants
            .lease(&self.grants.claimed(token, &self.state), false, 100)?;
        let selection = granted
            .lease
            .select(&granted.keys, &Selector::all(), false)
            .unwrap();
        let Some(translator) = selection.translator else {
            return Ok(Vec::new());
        };
        let mut cursor = translator.cursor(&selection.watched);
        let first = cursor(&self.state, b"");
        let keys = iter::successors(first, |last| {
            cursor(&self.state, &[&last[..], &[0]].concat())
        });
        Ok(keys.map(|key| key.escape_ascii().to_string()).collect())
    }
}

const PAIR: [&str; 2] = ["key t=", "grant t.a=token.a and t.b=token.b"];

#[test]
fn no_text_confuses_two_tuples() {
    let texts = ["x", "x%", "x%;x", ";x", "x,x", "x:x", "0:x"];
    let rows = Vec::from_iter(
        texts
            .iter()
            .flat_map(|a| texts.map(|b| ("t", json!(a), json!(b)))),
    );
    let server = Server::new(&PAIR, &rows);
    for (id, (_, a, b)) in rows.iter().enumerate() {
        assert_eq!(
            server.keys(&json!({"a": a, "b": b})).unwrap(),
            [format!("t/{id}")]
        );
    }
}

#[test]
fn combinations_are_counted_before_they_are_built() {
    let many = Vec::from_iter(0..100_000);
    let keys = Server::new(&PAIR, &[]).keys(&json!({"a": many, "b": many}));
    assert!(matches!(keys, Err(LeaseError::TooManyGroups(..))));
}

#[test]
fn long_group_counts_as_several() {
    let many = Vec::from_iter(0..50);
    let keys = Server::new(&PAIR, &[]).keys(&json!({"a": many, "b": "x".repeat(2000)}));
    assert!(matches!(keys, Err(LeaseError::TooManyGroups(..))));
}

#[test]
fn hub_has_no_value_of_a_set() {
    let rules = ["set me=u", "grant me.a=token.sub", "grant t.a=me.id"];
    let server = Server::new(
        &rules,
        &[
            ("u", json!("ann"), json!("secret")),
            ("t", json!(0), json!(0)),
        ],
    );
    assert_eq!(server.keys(&json!({"sub": "ann"})).unwrap(), ["t/0,1"]);
    assert!(server.keys(&json!({"sub": "bob"})).unwrap().is_empty());
    assert_eq!(
        server
            .state
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .count(),
        1
    );
}

/// Starts beside two rows of `t` without a link. The second has no columns.
fn start_without_links(rule: &str) -> Result<Selector, RekeyError> {
    let plan = Server::plan(&["set links=u", "grant links", rule]);
    let mut original = Snapshot::at(1);
    original.insert("t/1", r#"{"id":1,"b":1}"#);
    original.insert("t/2", "{}");
    Rows::new(plan.policy, None).start(&Server::followed(), &original.into_view())
}

#[test]
fn start_skips_the_rows_of_a_linked_table() {
    start_without_links("grant t.id=links.a").unwrap();
}

#[test]
fn conditions_are_checked_also_without_a_link() {
    let error = start_without_links("grant t.id=links.a if b=1").unwrap_err();
    assert!(error.to_string().contains("no column"), "{error}");
}

#[test]
fn a_thousand_children_follow_their_parent() {
    let children = Vec::from_iter((0..1000).map(|nth| format!("t{nth}")));
    let rules = Vec::from_iter(children.iter().map(|name| format!("grant {name}.a=u.id")));
    let tables = Vec::from_iter(children.iter().map(String::as_str).chain(["u"]));
    let lines = Vec::from_iter(
        rules
            .iter()
            .map(String::as_str)
            .chain(["grant u.a=token.sub"]),
    );
    let plan = Server::plan_for(&tables, &lines);
    let order = Vec::from_iter(plan.policy.rules.iter().map(|rule| rule.table));
    assert_eq!(order, Vec::from_iter(iter::once(1000).chain(0..1000)));
}
