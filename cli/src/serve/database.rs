//! What the feed may know about the database: its barrier, and the types of the served columns.

use std::collections::BTreeMap;

use futures_util::future::BoxFuture;
use kvwatch::Selector;
use kvwatch_http::Database;
use kvwatch_rows::schema::Schema;
use kvwatch_rows::table;

use super::users::nothing;
use crate::rules::{intersect, table_name};
use crate::source::Handle;

impl Database for Handle {
    fn barrier(&self) -> BoxFuture<'_, Result<(), &'static str>> {
        Box::pin(Self::barrier(self))
    }

    fn schema_version(&self) -> u64 {
        self.origin().schema.as_ref().map_or(0, Schema::version)
    }

    fn types(&self, keys: &Selector) -> Option<BTreeMap<String, BTreeMap<String, String>>> {
        let origin = self.origin();
        origin.schema.as_ref()?;
        let mut types = BTreeMap::new();
        if nothing(&origin).as_ref() == Some(keys) {
            return Some(types);
        }
        for name in origin.selector.parts().filter_map(table_name) {
            if intersect(keys, &table(&name)).is_none() {
                continue;
            }
            let shown = origin
                .policy
                .table(&name)
                .and_then(|table| table.shown.as_ref());
            let columns = origin.columns(&name)?;
            let served = columns
                .iter()
                .filter(|column| shown.is_none_or(|shown| shown.contains(&column.name)));
            types.insert(
                name,
                served
                    .map(|column| (column.name.clone(), column.type_name.clone()))
                    .collect(),
            );
        }
        Some(types)
    }
}
