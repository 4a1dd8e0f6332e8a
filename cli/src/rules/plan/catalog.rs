//! The tables of a source and their columns, at one time.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use kvwatch::{Selector, SelectorPart};
use kvwatch_rows::RowKey;
use kvwatch_rows::encoding::Cell;
use kvwatch_rows::schema::{Column, Schema};

/// The value of each constant, or the reason why it has none, by its type and word.
pub(crate) type Spellings = BTreeMap<(String, String), Result<Cell, String>>;

#[derive(Clone, Debug)]
pub(crate) struct Catalog {
    pub(crate) followed: Selector,
    pub(super) tables: TableNames,
    /// Only a database has them.
    pub(super) columns: Option<BTreeMap<String, Vec<Column>>>,
    /// The tables and names of the columns that only an earlier catalog had.
    pub(super) lost: BTreeSet<(String, String)>,
    generated: HashMap<String, Vec<String>>,
    /// Only PostgreSQL has them.
    pub(crate) spellings: Option<Spellings>,
}

impl Catalog {
    /// Lost columns stay known from the `earlier` catalog: the flags have worked, and only a row can tell if they still do.
    pub(crate) fn read(
        followed: &Selector,
        schema: Option<&Schema>,
        earlier: Option<&Self>,
    ) -> Self {
        let mut lost = BTreeSet::new();
        let mut read = |schema: &Schema, table: String| {
            let mut columns = schema.get(&table)?.to_vec();
            for old in earlier
                .and_then(|catalog| catalog.get(&table))
                .unwrap_or_default()
            {
                if columns.iter().all(|column| column.name != old.name) {
                    lost.insert((table.clone(), old.name.clone()));
                    columns.push(Column {
                        in_key: None,
                        ..old.clone()
                    });
                }
            }
            Some((table, columns))
        };
        let tables = TableNames::new(followed);
        let columns = schema.map(|schema| {
            let names = tables.0.iter().cloned();
            names.filter_map(|table| read(schema, table)).collect()
        });
        Self {
            followed: followed.clone(),
            tables,
            columns,
            lost,
            generated: schema.map(Schema::generated).unwrap_or_default(),
            spellings: earlier.and_then(|catalog| catalog.spellings.clone()),
        }
    }

    pub(super) fn get(&self, table: &str) -> Option<&[Column]> {
        Some(self.columns.as_ref()?.get(table)?)
    }

    /// Whether the table has this column, and its rows lack it.
    pub(super) fn is_generated(&self, table: &str, column: &str) -> bool {
        let mut generated = self.generated.get(table).into_iter().flatten();
        generated.any(|name| name.eq_ignore_ascii_case(column))
    }

    /// Whether the table has this column. Another server sends no columns, so its tables may have any.
    pub(super) fn may_have(&self, table: &str, column: &str) -> bool {
        let mut known = self.get(table).into_iter().flatten();
        self.columns.is_none()
            || known.any(|known| known.name.eq_ignore_ascii_case(column))
            || self.is_generated(table, column)
    }

    /// Whether the source has a table of this name.
    pub(super) fn follows(&self, name: &str) -> bool {
        self.tables.0.contains(&self.tables.spell(name))
    }
}

/// The table in which a part of a selector starts.
pub(crate) fn table_name(part: SelectorPart<'_>) -> Option<String> {
    let (SelectorPart::Prefix(start) | SelectorPart::Range(start, _)) = part else {
        return None;
    };
    let prefix = start.split_inclusive(|byte| *byte == b'/').next()?;
    Some(RowKey::parse(prefix).ok()?.table().to_owned())
}

/// The names of the tables that a selector covers, as keys spell them.
#[derive(Clone, Debug)]
pub(crate) struct TableNames(BTreeSet<String>);

impl TableNames {
    pub(crate) fn new(followed: &Selector) -> Self {
        Self(followed.parts().filter_map(table_name).collect())
    }

    /// Databases ignore the case of a name and their default schema, and keys do not.
    pub(crate) fn spell(&self, name: &str) -> String {
        let tables = &self.0;
        let plain = name.trim_start_matches("public.").replace('"', "");
        let find = |name: &str| {
            let similar = || tables.iter().find(|table| table.eq_ignore_ascii_case(name));
            tables.get(name).or_else(similar)
        };
        let mut in_schemas = tables.iter().filter(|table| {
            table
                .split_once('.')
                .is_some_and(|(_, table)| table.eq_ignore_ascii_case(&plain))
        });
        let only = || in_schemas.next().filter(|_| in_schemas.next().is_none());
        let found = find(name).or_else(|| find(&plain)).or_else(only);
        found.map_or(name, String::as_str).to_owned()
    }
}
