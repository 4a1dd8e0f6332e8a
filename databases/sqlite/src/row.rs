//! The keys and values of events, and their conversion to Rust types.

pub(crate) mod cell;
pub(crate) mod decode;
pub(crate) mod key;
pub(crate) mod value;
