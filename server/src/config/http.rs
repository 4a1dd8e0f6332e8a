//! The options of HTTP.

use clap::ArgAction;

use super::listen_address::ListenAddress;

/// The options of HTTP.
#[derive(Clone, Debug, clap::Args)]
#[non_exhaustive]
pub struct HttpOptions {
    /// Further addresses, separated by commas, for /health, /livez, /readyz, /version and /metrics alone. They
    /// have no TLS, because probes have no certificate; https:// before HOST:PORT turns it on.
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub listen_metrics_urls: Vec<ListenAddress>,
    /// Turn TLS on with a certificate that the server makes for itself, and keeps in the folder of the store.
    /// Clients must accept it without a CA. It has no effect beside --cert.
    #[arg(long, conflicts_with = "upstream")]
    pub auto_tls: bool,
    /// The cipher suites of TLS 1.2, separated by commas, such as TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384. Those of
    /// TLS 1.3 are always allowed. Default: all that the server has, which are strong ones.
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    pub cipher_suites: Vec<String>,
    /// The origins of web pages that may send requests, separated by commas: SCHEME://HOST, with :PORT if it is
    /// not the default, or * for all. Default: none.
    #[arg(long, value_name = "ORIGINS", value_delimiter = ',')]
    pub cors: Vec<String>,
    /// The hosts that HTTP requests without TLS may name, separated by commas. Default: all.
    #[arg(long, value_name = "HOSTS", value_delimiter = ',')]
    pub host_whitelist: Vec<String>,
    /// Whether to serve the JSON API below /v3.
    #[arg(
        long,
        value_name = "BOOL",
        action = ArgAction::Set,
        num_args = 0..=1,
        require_equals = true,
        default_value_t = true,
        default_missing_value = "true",
        overrides_with = "enable_grpc_gateway"
    )]
    pub enable_grpc_gateway: bool,
    /// Addresses, separated by commas, for the JSON API, health and metrics. Those of --listen then serve only gRPC.
    #[arg(long, value_name = "URLS", value_delimiter = ',')]
    pub listen_client_http_urls: Vec<ListenAddress>,
}

impl Default for HttpOptions {
    fn default() -> Self {
        Self {
            listen_metrics_urls: Vec::new(),
            auto_tls: false,
            cipher_suites: Vec::new(),
            cors: Vec::new(),
            host_whitelist: Vec::new(),
            enable_grpc_gateway: true,
            listen_client_http_urls: Vec::new(),
        }
    }
}

impl HttpOptions {
    /// These addresses, without TLS unless they name it.
    pub(crate) fn plain_addresses(&self) -> Vec<ListenAddress> {
        let plain = |address: &ListenAddress| ListenAddress {
            place: address.place.clone(),
            has_tls: Some(address.has_tls == Some(true)),
        };
        self.listen_metrics_urls.iter().map(plain).collect()
    }
}
