//! The keys and values that kvwatch gives to the rows of SQL tables.
//!
//! Events from SQLite and PostgreSQL share one encoding. This crate reads it and links no database, so it also suits
//! programs that receive rows from `kvwatch serve`.
//!
//! ```
//! use kvwatch_rows::{Row, RowKey};
//!
//! let key = RowKey::parse(b"settings/port")?;
//! let row = Row::parse(br#"{"name":"port","value":80}"#)?;
//! assert_eq!((key.table(), row.get::<u16>("value")?), ("settings", 80));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! [`Rekey`] puts a row's owner into its key, so that each user can watch their own rows.

#![forbid(unsafe_code)]

mod array;
mod cell;
mod decode;
mod error;
mod key;
mod order;
mod rekey;
mod row;
#[doc(hidden)]
pub mod schema;

pub use decode::decode;
pub use error::{KeyError, ReadError, RekeyError};
pub use key::{KeyColumn, RowKey, table};
pub use rekey::Rekey;
pub use row::Row;

/// The hook through which the `kvwatch` command derives its own tables. It is not part of the API.
#[doc(hidden)]
pub mod derived {
    pub use crate::rekey::derivation::{Derivation, check_mirrored, replace, split_key};
    pub use crate::rekey::raw_row::RawRow;
    pub use crate::rekey::spawn;
}

/// The writing side, for the source crates of kvwatch. It is not part of the API, and may change in any release.
#[doc(hidden)]
pub mod encoding {
    pub use crate::array::parse_array;
    pub use crate::cell::{Cell, CellRef, write_cell};
    pub use crate::decode::decode_json;
    pub use crate::key::{print_column, table_prefix};
    pub use crate::order::compare_columns;
    pub use crate::row::RowWriter;
}
