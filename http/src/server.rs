//! The router. A request passes `guard` and `watch`, and its response is a `stream`, which takes `pages` from a mirror
//! and `changes` from a watcher. All streams share the encoded changes in `frames`.

mod changes;
mod feed;
mod frames;
mod grant;
mod guard;
mod listener;
mod pages;
mod refusal;
mod stream;
mod timers;
mod watch;

pub use feed::Feed;
pub use grant::Grant;
pub use listener::Listener;
