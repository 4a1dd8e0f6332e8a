//! One original row, as a derived table has it.

use bytes::Bytes;
use kvwatch::mirror::{View, pack};
use kvwatch_rows::RekeyError;
use kvwatch_rows::derived::RawRow;

use crate::rules::constant::Constant;
use crate::rules::policy::{Condition, Table};

/// An original row that meets the conditions of its table.
pub(super) struct Row<'a> {
    pub(super) table: &'a Table,
    pub(super) primary_key: &'a [u8],
    pub(super) columns: RawRow<'a>,
    /// The derived key.
    pub(super) key: Vec<u8>,
    value: &'a Bytes,
}

impl Table {
    /// Whether nobody has its rows. The last rows of a missing table would reach users who gain their groups later.
    ///
    /// This changes only together with a lag, after which the state is read again.
    pub(super) fn is_withheld(&self, rows: &View) -> bool {
        !self.rules.is_empty() && self.is_missing(rows)
    }

    /// Reads an original row, unless it fails a condition.
    pub(super) fn read<'a>(
        &'a self,
        key: &'a [u8],
        value: &'a Bytes,
    ) -> Result<Option<Row<'a>>, RekeyError> {
        let primary_key = &key[self.original_prefix.len()..];
        let columns = RawRow::parse(&self.original, value)?;
        let key = columns.key(&self.prefix, &self.leading, primary_key)?;
        let row = Row {
            table: self,
            primary_key,
            columns,
            key,
            value,
        };
        Ok(row.meets(&self.conditions)?.then_some(row))
    }

    /// The served key and value of an original row, unless it fails a condition.
    pub(super) fn derive(
        &self,
        key: &[u8],
        value: &Bytes,
    ) -> Result<Option<(Bytes, Bytes)>, RekeyError> {
        Ok(self.read(key, value)?.as_ref().map(Row::served))
    }
}

impl Row<'_> {
    pub(super) fn meets(&self, conditions: &[Condition]) -> Result<bool, RekeyError> {
        for condition in conditions {
            let cell = condition
                .padding
                .strip(self.columns.cell(&condition.column)?);
            if condition.values.contains(&Constant(cell)) == condition.is_negated {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn served(&self) -> (Bytes, Bytes) {
        match &self.table.shown {
            Some(shown) => pack(&self.key, &self.columns.encode_only(shown)),
            None => (pack(&self.key, &[]).0, self.value.clone()),
        }
    }
}
