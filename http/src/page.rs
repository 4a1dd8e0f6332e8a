//! The live page of `kvwatch serve` and `kvwatch-server --ui`. It is no part of the public API.
//!
//! ```text
//!   routes      the files of the page, and `/events`
//!     feed        the keys of a prefix, and then their changes, for one browser
//!       store       what the feed needs from the program
//!       rows        keys and values as the page takes them
//!         columns     the start of each value of a table's row
//!     monitor     counts writes and watches, once for all browsers
//!       report      the result, and the part of it that one browser may see
//!       labels      the selector and the client of each watch
//! ```
//!
//! The page has a feed of its own because it shows a store of any size: it gets a limited number of keys, the first
//! bytes of each value, and only the newest state of a key that changes quickly.

mod columns;
mod feed;
mod labels;
mod monitor;
mod report;
mod routes;
mod rows;
mod store;

pub use labels::Labels;
pub use routes::open;
pub use rows::Row;
pub use store::{KEYS, Keys, Part, Refusal, Store};
