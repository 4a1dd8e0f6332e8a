//! Who gets which rows, under which keys and with which columns.
//!
//! ```text
//!   plan      the flags and the schema, resolved into a policy
//!   rows      the derived keys, and the groups of each row
//!   users     the groups of each user, and the leases of their streams
//!   stream    the rows and events of some groups, as one client sees them
//!   audience  the tables that anybody can read
//!     policy    the tables and their rules
//!       constant  a value in a condition
//!       group     a group, and its keys in the hub
//!       list      the members of a list in a column
//!       value     the conversion of a value to the type of a column
//! ```
//!
//! Rows and users both belong to groups, and a user gets the rows of their groups. Nothing here touches a database or a
//! connection: `rows` serves the hook of `kvwatch-rows`, and `users` and `stream` that of `kvwatch-http`.

mod audience;
mod constant;
mod group;
mod list;
mod plan;
mod policy;
mod rows;
mod stream;
#[cfg(test)]
mod tests;
mod users;
pub(crate) mod value;

pub(crate) use self::plan::{
    Catalog, Keyed, Plan, Spellings, TableNames, has_columns, needed_columns, resolve, table_name,
};
pub(crate) use self::policy::Policy;
pub(crate) use self::rows::Rows;
pub(crate) use self::stream::{Window, Windows, intersect, nothing};
pub(crate) use self::users::{Grants, LeaseError, claims};
