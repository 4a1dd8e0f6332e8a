//! The options of a server, and where they come from.
//!
//! ```text
//!   sources         the command line, the environment and a file, in the server's words or in etcd's
//!   options         ServerOptions, each field with its flag
//!     http, login, ui, upkeep   groups of options
//!   listen_address, duration, text_file   values as people write them
//! ```

pub(crate) mod duration;
mod http;
mod listen_address;
mod login;
mod options;
pub(crate) mod sources;
pub(crate) mod text_file;
mod ui;
mod upkeep;

pub use self::http::HttpOptions;
pub(crate) use self::listen_address::Place;
pub use self::listen_address::{InvalidAddress, ListenAddress};
pub use self::login::LoginOptions;
pub use self::options::ServerOptions;
pub(crate) use self::options::{ProxyArgs, url_hosts};
pub use self::ui::UiOptions;
pub use self::upkeep::{AutoCompaction, UpkeepOptions};
