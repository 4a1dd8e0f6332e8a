//! The keys that a token or a request names. A mistake selects nothing, rather than too much.

use kvwatch::Selector;
use kvwatch::mirror::View;
use kvwatch::source::SourceMirror;
use kvwatch_rows::encoding::Cell;
use kvwatch_rows::schema::Kind;
use kvwatch_rows::{KeyColumn, RowKey, table};
use serde::Deserialize;
use serde_json::{Map, Value};

use crate::rules::{Keyed, value};
use crate::source::Origin;

const EXAMPLE: &str = r#"{"rows":[{"table":"todos","where":{"user_id":7}}]}"#;

/// The claim `kvwatch` of a token.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Claim {
    rows: Vec<Rows>,
    keys: Vec<String>,
    prefixes: Vec<String>,
}

/// The rows of a table whose columns of `--key` have these values.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rows {
    table: String,
    r#where: Map<String, Value>,
}

/// The columns of `--key` that a `where` must have.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Needs {
    /// A token that forgets one would grant too much.
    EveryColumn,
    /// A request only narrows its grant.
    FirstColumns,
}

/// What names are resolved against.
pub(super) struct Tables<'a> {
    keyed: &'a [Keyed],
    pub(super) state: Option<View>,
}

impl<'a> Tables<'a> {
    pub(super) fn from_origin(origin: &'a Origin) -> Self {
        Self {
            keyed: &origin.keyed,
            state: origin.mirror().as_ref().and_then(SourceMirror::view),
        }
    }

    /// The keys of a claim, which may be none.
    pub(super) fn claimed(&self, claim: Value) -> Result<Vec<Selector>, String> {
        let claim = serde_json::from_value::<Option<Claim>>(claim);
        let claim = claim.map_err(|error| format!("{error}: write {EXAMPLE}"))?;
        let claim = claim.unwrap_or_default();
        let rows = claim.rows.iter().map(|rows| {
            Ok(self
                .owner(&rows.table, &rows.r#where, Needs::EveryColumn)?
                .prefix())
        });
        let keys = claim.keys.iter().map(|it| Ok(Selector::exact(it)));
        let prefixes = claim.prefixes.iter().map(|it| self.prefix(it));
        rows.chain(keys).chain(prefixes).collect()
    }

    /// The start of the keys that a request's parameter `rows` names.
    pub(super) fn requested(
        &self,
        name: &str,
        values: &Map<String, Value>,
    ) -> Result<RowKey, String> {
        self.owner(name, values, Needs::FirstColumns)
    }

    fn prefix(&self, prefix: &str) -> Result<Selector, String> {
        let selector = Selector::prefix(prefix);
        let mut tables = self.keyed.iter().map(|it| table(&it.table));
        // A user's name may contain the other separators.
        let (ends, names) = match tables.any(|it| it.covers(&selector) && it != selector) {
            true => (&[','][..], "a comma"),
            false => (&['/', ':', ','][..], "/, : or a comma"),
        };
        match prefix.ends_with(ends) {
            true => Ok(selector),
            false => Err(format!(
                "the prefix {prefix:?} also matches longer names: end it with {names}, or use `rows` or `keys`"
            )),
        }
    }

    fn owner(
        &self,
        name: &str,
        values: &Map<String, Value>,
        needs: Needs,
    ) -> Result<RowKey, String> {
        let exact = self.keyed.iter().find(|it| it.table == *name);
        let similar = || (self.keyed.iter()).find(|it| it.table.eq_ignore_ascii_case(name));
        let keyed = exact.or_else(similar).ok_or_else(|| {
            format!("the server has no --key for the table {name:?}: add one. On a relay of such a server, grant the owner's prefix, such as \"{name}/7,\"")
        })?;
        let other_columns = || {
            let columns = Vec::from_iter(keyed.columns.iter().map(|(name, _)| &**name)).join(", ");
            let which = if needs == Needs::EveryColumn {
                "exactly the"
            } else {
                "the first"
            };
            format!("`where` must have {which} columns of --key for the table {name:?}: {columns}")
        };
        let count = values.len();
        let least = if needs == Needs::EveryColumn {
            keyed.columns.len()
        } else {
            1
        };
        if !(least..=keyed.columns.len()).contains(&count) {
            return Err(other_columns());
        }
        let other_types = || {
            let remedy = r#"write 7 for an integer column, and "7" for a text column"#;
            format!("`where` has other types than the table {name:?}: {remedy}")
        };
        let [mut key, mut twin] = [(); 2].map(|()| RowKey::new(&keyed.table));
        for (column, kind) in &keyed.columns[..count] {
            let similar = values
                .iter()
                .find(|(name, _)| name.eq_ignore_ascii_case(column));
            let value = values.get(column).or(similar.map(|it| it.1));
            let value = value.ok_or_else(other_columns)?;
            let cell = value::from_json(value, *kind).ok_or_else(other_types)?;
            twin = twin.column(lookalike(&cell, *kind));
            key = key.column(KeyColumn(cell));
        }
        if !self.has_rows(&key) && self.has_rows(&twin) {
            return Err(other_types());
        }
        Ok(key)
    }

    fn has_rows(&self, owner: &RowKey) -> bool {
        let prefix = [&owner.to_bytes()[..], b","].concat();
        (self.state.as_ref()).is_some_and(|state| state.prefix(&prefix).next().is_some())
    }
}

/// In a column without a type, 7 and "7" are different users. Confusing them would show an empty list in silence.
fn lookalike(cell: &Cell, kind: Kind) -> KeyColumn {
    match (cell, kind) {
        (Cell::Integer(number), Kind::Other) => number.to_string().into(),
        (Cell::Text(_), Kind::Other) if let Some(twin) = Kind::Integer.convert(cell.clone()) => {
            KeyColumn(twin)
        }
        _ => KeyColumn(cell.clone()),
    }
}

#[cfg(test)]
mod tests {
    use kvwatch::mirror::Snapshot;
    use serde_json::json;

    use super::*;

    fn claimed(claim: Value) -> Result<Vec<Selector>, String> {
        let table = "todos".into();
        let columns = vec![("team".into(), Kind::Text), ("user".into(), Kind::Other)];
        let mut state = Snapshot::at(1);
        state.insert("todos/a,7,1", "{}");
        let keyed = &[Keyed { table, columns }];
        let state = Some(state.into_view());
        Tables { keyed, state }.claimed(claim)
    }

    fn rows(columns: Value) -> Value {
        json!({"rows": [{"table": "todos", "where": columns}]})
    }

    #[test]
    fn spells_values_as_keys_do() {
        for (columns, prefix) in [
            (json!({"user": 7, "team": "a"}), "todos/a,7,"),
            (json!({"team": "a,7", "USER": "42"}), "todos/a%2C7,'42',"),
            (json!({"team": "", "user": "NULL"}), "todos/'','NULL',"),
        ] {
            assert_eq!(claimed(rows(columns)), Ok(vec![Selector::prefix(prefix)]));
        }
    }

    #[test]
    fn refuses_claims_that_could_reach_too_far() {
        for (claim, remedy) in [
            (rows(json!({})), "team, user"),
            (rows(json!({"team": "a"})), "team, user"),
            (rows(json!({"team": "a", "id": 7})), "team, user"),
            (rows(json!({"team": "a", "user": 7, "id": 1})), "team, user"),
            (rows(json!({"team": "a", "user": null})), "an integer"),
            (rows(json!({"team": "a", "user": "7"})), "other types"),
            (json!({"rows": [{"table": "todos"}]}), "`where`"),
            (json!({"rows": [{"table": "x", "where": {}}]}), "no --key"),
            (json!({"prefixes": ["mine/1"]}), "end it with"),
            (json!({"prefixes": ["todos/a/"]}), "end it with a comma"),
            (json!({"prefixes": [""]}), "end it with"),
            (json!({"prefix": ["a/"]}), "`prefixes`"),
            (json!({"prefixes": "a/"}), "write {"),
        ] {
            let error = claimed(claim.clone()).unwrap_err();
            assert!(error.contains(remedy), "{claim}: {error}");
        }
    }
}
