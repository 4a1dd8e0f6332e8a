//! The options of a server, each with its flag.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Parser, value_parser};
use kvwatch_etcd::Limits;
use tonic::codegen::http::Uri;

use super::duration;
use super::http::HttpOptions;
use super::listen_address::ListenAddress;
use super::login::LoginOptions;
use super::ui::UiOptions;
use super::upkeep::UpkeepOptions;

/// How to serve: every option of `kvwatch-server`, for a program that serves a store in its own process.
///
/// Options that a program does not set have the defaults of the command line.
///
/// ```no_run
/// use kvwatch_server::ServerOptions;
///
/// # async fn example() -> Result<(), kvwatch_server::AnyError> {
/// let mut options = ServerOptions::new("/var/lib/app");
/// options.listen = vec!["localhost:2379".parse()?, "unix:///run/app/kv.sock".parse()?];
/// options.max_txn_ops = 1000;
/// let listening = |addresses: &[_]| println!("{addresses:?}");
/// options.serve(listening, async { drop(tokio::signal::ctrl_c().await) }).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Parser)]
#[command(name = "kvwatch-server")]
#[non_exhaustive]
pub struct ServerOptions {
    /// The folder of the store, created if it is missing.
    #[arg(
        long,
        visible_alias = "data-dir",
        value_name = "DIR",
        required_unless_present = "upstream"
    )]
    pub data: Option<PathBuf>,
    /// The options of a watch proxy.
    #[command(flatten)]
    pub proxy: ProxyArgs,
    /// The addresses to listen on, separated by commas: HOST:PORT, :PORT for every address of the machine,
    /// or unix:///PATH for a socket that only the server's own user can connect to. https:// and http://
    /// before HOST:PORT turn TLS on and off; without them it is on if there is a --cert. Port 0 takes a free
    /// port, which the first lines of output name. Default, if there is none: 127.0.0.1:2379.
    // With a default in the list, a program that pushes a private socket would also open a port.
    #[arg(
        long,
        visible_alias = "listen-client-urls",
        value_name = "ADDRESSES",
        value_delimiter = ','
    )]
    pub listen: Vec<ListenAddress>,
    /// The URLs for clients that ask for the members. Set them behind a load balancer, a forwarded port, or
    /// with --upstream. Default: the addresses of --listen; with --upstream, etcd's own URLs.
    #[arg(long, value_name = "URLS", value_delimiter = ',', value_parser = Url(advertised_url))]
    pub advertise_client_urls: Vec<String>,
    /// The server's certificate chain (PEM). Turns TLS on.
    #[arg(
        long,
        visible_alias = "cert-file",
        value_name = "FILE",
        requires = "key"
    )]
    pub cert: Option<PathBuf>,
    /// The private key of the certificate (PEM).
    #[arg(
        long,
        visible_alias = "key-file",
        value_name = "FILE",
        requires = "cert"
    )]
    pub key: Option<PathBuf>,
    /// Accept only clients with a certificate of this CA (PEM). A certificate logs its client in as the user of its
    /// common name. With --trusted-ca-file, that also needs --client-cert-auth, as in etcd.
    #[arg(
        long,
        visible_alias = "trusted-ca-file",
        value_name = "FILE",
        requires = "cert"
    )]
    pub client_ca: Option<PathBuf>,
    /// A file of users, one NAME:PASSWORD a line. Clients must log in, and may then do everything. The
    /// environment variable KVWATCH_USER adds one more user.
    #[arg(long, value_name = "FILE", conflicts_with = "upstream")]
    pub user_file: Option<PathBuf>,
    /// The most seconds for a client's TLS handshake and the start of HTTP/2.
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = duration::seconds)]
    pub handshake_timeout: Duration,
    /// The most bytes in a request, up to 32 MiB.
    #[arg(long, value_name = "BYTES", default_value_t = Limits::default().message_bytes, value_parser = up_to::<usize>(most_request_bytes()))]
    pub max_request_bytes: usize,
    /// The most operations in one branch of a transaction, and the most conditions.
    #[arg(long, value_name = "OPERATIONS", default_value_t = Limits::default().txn_operations)]
    pub max_txn_ops: usize,
    /// The most open calls and watch streams on a connection. The HTTP/1.1 connections from one IP address share
    /// as many.
    #[arg(long, value_name = "STREAMS", default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    pub max_concurrent_streams: u32,
    /// The most watches on a stream. Clients in Go share one stream for all watches of a context. Without this flag,
    /// one stream may have all 100,000 watches of the program. Other connections then share 10,000 more.
    #[arg(long, value_name = "WATCHES", default_value_t = Limits::default().watches_per_stream)]
    pub max_watches_per_stream: usize,
    /// The seconds between progress notices to a quiet watch that requests them. 0: the default.
    #[arg(long, alias = "watch-progress-notify-interval", value_name = "SECONDS", default_value = "600", value_parser = duration::seconds)]
    pub progress_interval: Duration,
    /// The number of events in memory for slow watches. Older events come from the file, or from etcd.
    #[arg(long, value_name = "EVENTS", default_value_t = 65_536)]
    pub history: usize,
    /// Start although answered writes are missing, and continue without them. All earlier revisions become
    /// compacted. Without this flag, the server reports what is missing and ends.
    #[arg(long)]
    pub accept_loss: bool,
    /// After a clean stop, start without verifying every page of the data file. If the file was damaged
    /// since, keys or their newer versions may then be missing.
    #[arg(long)]
    pub skip_verify: bool,
    /// The number of threads that serve clients. Default: one for each core. With 1, single events arrive
    /// sooner, but many watches get fewer events a second.
    #[arg(long, value_name = "THREADS", value_parser = up_to::<NonZeroUsize>(MOST_THREADS))]
    pub threads: Option<NonZeroUsize>,
    /// The most bytes in all answers that clients have not received yet, up to 2 GiB. Further reads wait. While an
    /// answer is encoded, it takes its size twice. Without this flag, the program allows one more answer of up to 2 GiB,
    /// and 64 MiB more for the answers to writes.
    #[arg(long, value_name = "BYTES", default_value_t = Limits::default().answer_bytes_in_total, value_parser = up_to::<usize>(MOST_ANSWER_BYTES))]
    pub max_answer_bytes: usize,
    /// The most conditions and operations in a transaction, with all nested ones.
    #[arg(long, value_name = "OPERATIONS", default_value_t = Limits::default().txn_operations_in_total)]
    pub max_txn_ops_total: usize,
    /// The name of the server among the members that clients are told.
    #[arg(long, value_name = "NAME", default_value = "kvwatch")]
    pub name: String,
    /// The options of HTTP.
    #[command(flatten)]
    pub http: HttpOptions,
    /// The options of users who log in.
    #[command(flatten)]
    pub login: LoginOptions,
    /// The options of what the server does by itself.
    #[command(flatten)]
    pub upkeep: UpkeepOptions,
    /// The options of the page that shows the store.
    #[command(flatten)]
    pub ui: UiOptions,
    #[arg(skip)]
    pub(crate) unset: UnsetLimits,
    /// Whether a certificate only admits its client, without a login.
    #[arg(skip)]
    pub(crate) ignores_certificate_names: bool,
}

/// The limits for which the program's command line has no flag. They yield to honest load, unlike one that was chosen.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct UnsetLimits {
    pub(crate) answer_bytes: bool,
    pub(crate) watches_per_stream: bool,
    pub(crate) watches: bool,
}

/// The options of a watch proxy in front of an etcd cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ProxyArgs {
    /// The URLs of an etcd cluster's members. Makes the server a watch proxy in front of them. If etcd has
    /// users, set the environment variable KVWATCH_UPSTREAM_USER to the proxy's own, as NAME:PASSWORD.
    #[arg(long, value_name = "URLS", value_delimiter = ',', value_parser = Url(url), conflicts_with = "data")]
    pub upstream: Vec<String>,
    /// The CA of the members' certificates (PEM). Without it, the proxy trusts the system's CAs.
    #[arg(
        long,
        value_name = "FILE",
        requires = "upstream",
        conflicts_with = "data"
    )]
    pub upstream_ca: Option<PathBuf>,
    /// The proxy's certificate chain for the members (PEM). It must have no common name.
    #[arg(
        long,
        value_name = "FILE",
        requires = "upstream",
        requires = "upstream_key",
        conflicts_with = "data"
    )]
    pub upstream_cert: Option<PathBuf>,
    /// The private key of that certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "upstream_cert")]
    pub upstream_key: Option<PathBuf>,
    /// The number of past revisions that the proxy reads when it starts, so that clients of another proxy can
    /// continue.
    #[arg(
        long,
        value_name = "REVISIONS",
        default_value_t = 65_536,
        requires = "upstream",
        conflicts_with = "data"
    )]
    pub backfill: u64,
    /// Start each new watch after every write that etcd has answered before, at the cost of a read.
    #[arg(long, requires = "upstream", conflicts_with = "data")]
    pub exact_start: bool,
}

impl ServerOptions {
    /// Serves the store in this folder, which is created if it is missing. Everything else has its default.
    #[must_use]
    pub fn new(data: impl Into<PathBuf>) -> Self {
        // Parsed, because the flags define the defaults.
        let mut options = Self::parse_from(["kvwatch-server", "--data=DIR"]);
        options.data = Some(data.into());
        options
    }

    /// Where to listen.
    pub(crate) fn addresses(&self) -> Vec<ListenAddress> {
        if self.listen.is_empty() {
            vec![SocketAddr::from(([127, 0, 0, 1], 2379)).into()]
        } else {
            self.listen.clone()
        }
    }

    /// The time between progress notices. Zero stands for the default, as in etcd.
    pub(crate) fn progress_interval(&self) -> Duration {
        match self.progress_interval {
            Duration::ZERO => Self::new("").progress_interval,
            interval => interval,
        }
    }

    /// The limits for clients.
    pub(crate) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        limits.message_bytes = self.max_request_bytes;
        limits.txn_operations = self.max_txn_ops;
        limits.txn_operations_in_total = self.max_txn_ops_total;
        limits.watches_per_stream = self.max_watches_per_stream;
        limits.streams_per_connection = self.max_concurrent_streams as usize;
        limits.json_calls_per_address = self.max_concurrent_streams as usize;
        limits.answer_bytes_in_total = self.max_answer_bytes;
        if self.unset.answer_bytes {
            limits.answer_bytes_alone = MOST_ANSWER_BYTES;
            limits.answer_bytes_for_writes = limits.txn_answer_bytes;
        }
        if self.unset.watches {
            limits.watches_in_reserve = limits.watches / 10;
        }
        if self.unset.watches_per_stream {
            // The limits of the connection remain. They already decide the buffer of each watch.
            limits.watches_per_stream = limits.watches;
            limits.waiting_bytes = limits.waiting_bytes_per_connection;
        }
        if self.upkeep.quota_backend_bytes > 0 {
            limits.store_bytes = self.upkeep.quota_backend_bytes;
        }
        limits
    }
}

/// The system may have room for fewer.
const MOST_THREADS: usize = 1024;

/// The longest answer that clients take: etcd's own, in Go, read no more.
const MOST_ANSWER_BYTES: usize = i32::MAX as usize;

/// A connection has room for two of the largest requests that have arrived in part.
fn most_request_bytes() -> usize {
    Limits::default().partial_bytes_per_connection / 2
}

/// Takes a number from 1 to `most`.
fn up_to<T: TryFrom<usize>>(most: usize) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| {
        let number = text
            .parse()
            .ok()
            .filter(|number| (1..=most).contains(number));
        let number = number.and_then(|number| T::try_from(number).ok());
        number.ok_or_else(|| format!("must be a number from 1 to {most}"))
    }
}

/// Parses with this function. Unlike clap's own errors, a refusal does not repeat the value, which may hold a password.
#[derive(Clone)]
struct Url(fn(&str) -> Result<String, &'static str>);

impl TypedValueParser for Url {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        flag: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        self.0(value.to_str().unwrap_or_default()).map_err(|reason| {
            let flag = flag.map(ToString::to_string).unwrap_or_default();
            let message = format!("invalid value for '{flag}': {reason}\n");
            clap::Error::raw(ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}

/// Like [`url`], but clients can also be sent to a unix socket.
fn advertised_url(text: &str) -> Result<String, &'static str> {
    match text.trim().trim_end_matches('/').split_once("://") {
        Some((scheme, path)) if scheme.eq_ignore_ascii_case("unix") => Ok(format!("unix://{path}")),
        _ => url(text).map_err(|_| "must be http://HOST:PORT, https://HOST:PORT or unix://PATH"),
    }
}

/// The hosts of advertised URLs. The path of a unix socket can look like one, and is left out.
pub(crate) fn url_hosts(urls: &[String]) -> impl Iterator<Item = String> {
    let urls = urls.iter().filter(|url| !url.starts_with("unix:"));
    urls.filter_map(|url| Some(url.parse::<Uri>().ok()?.host()?.to_owned()))
}

/// A URL that clients can connect to, in the form that they compare.
fn url(text: &str) -> Result<String, &'static str> {
    let refused = "must be http://HOST:PORT or https://HOST:PORT";
    let text = text.trim().trim_end_matches('/');
    let (scheme, rest) = text.split_once("://").ok_or(refused)?;
    let url = format!("{}://{rest}", scheme.to_ascii_lowercase());
    let uri: Uri = url.parse().map_err(|_| refused)?;
    let is_complete = matches!(uri.scheme_str(), Some("http" | "https")) && uri.port().is_some();
    is_complete.then_some(url).ok_or(refused)
}
