//! The router. A request passes `guard`, `watch` and `opening`, which finds its `start`. Its response is a `stream`,
//! which takes `pages` from a mirror and `changes` from a watcher. All streams share the encoded changes in `frames`.
//! The feed of a source asks `followed` for its hub and status, and shows them in `health`. The command's rules come in
//! through `terms`.

mod changes;
mod comparison;
mod database;
mod delayed;
mod feed;
mod followed;
mod frames;
mod grant;
mod guard;
mod health;
mod leased;
mod listener;
mod module;
mod opening;
#[cfg(feature = "page")]
mod page_gate;
mod pages;
mod proofs;
mod quota;
mod refusal;
mod shared;
mod start;
mod stream;
pub mod terms;
mod timers;
mod watch;

pub use database::Database;
pub use feed::Feed;
pub use grant::Grant;
pub use listener::Listener;
pub use quota::Quota;
