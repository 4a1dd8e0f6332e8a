//! The options of the page that shows the store.

use super::listen_address::ListenAddress;

/// The options of the page that shows the store.
#[derive(Clone, Debug, Default, clap::Args)]
#[non_exhaustive]
pub struct UiOptions {
    /// Show the keys, the watches and the load of the store on a page for browsers. It only reads. Without an
    /// address it is at 127.0.0.1:2381. An address that other machines reach needs users or --client-ca.
    #[arg(
        long,
        value_name = "HOST:PORT",
        num_args = 0..=1,
        default_missing_value = "127.0.0.1:2381",
        conflicts_with = "upstream"
    )]
    pub ui: Option<ListenAddress>,
}
