//! The options of a source: which cluster and keys it watches, and how.

use std::fmt;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use kvwatch::{Backoff, Bookmark, Builder};
use tonic::transport::{ClientTlsConfig, Endpoint};

use super::addresses::without_secrets;
use super::cache::SourceCache;
use super::copies::{detached, own};
use super::cursor::Cursor;
use super::error::OnDivergence;
use super::machine::{Begin, Config};
use crate::keys::KeyRange;
use crate::record;
use crate::wire::mvccpb::KeyValue;

pub(super) type Secure = Box<dyn Fn(Endpoint) -> io::Result<Endpoint> + Send + Sync>;

/// The options of a source: the cluster, the keys to watch, and what to keep of them.
///
/// Choose one range with [`prefix`](Self::prefix), [`range`](Self::range), [`key`](Self::key) or
/// [`everything`](Self::everything). Then call [`connect`](Self::connect).
///
/// ```
/// use kvwatch_etcd::source::{EtcdSource, SourceCache};
///
/// // Settings that many mirrors hold. They are filled from memory, without a read of etcd.
/// let source = EtcdSource::to(["http://10.0.0.1:2379", "http://10.0.0.2:2379"])
///     .prefix("settings/")
///     .cache(SourceCache::Values);
/// ```
#[must_use = "a source does nothing before it is connected"]
pub struct EtcdSource {
    pub(super) endpoints: Vec<String>,
    pub(super) range: Option<KeyRange>,
    records: bool,
    prev_values: bool,
    cache: SourceCache,
    pub(super) on_divergence: OnDivergence,
    pub(super) user: Option<(String, String)>,
    pub(super) tls: Option<Secure>,
    pub(super) fence: Option<Bytes>,
    pub(super) builder: Box<dyn Fn() -> Builder + Send + Sync>,
    pub(super) connect_timeout: Duration,
    pub(super) call_timeout: Duration,
    pub(super) silence: Duration,
    pub(super) stale_after: Option<Duration>,
    pub(super) backoff: Backoff,
    pub(super) audit: Option<Duration>,
    pub(super) begin: Begin,
    pub(super) message_bytes: usize,
}

impl EtcdSource {
    /// Watches the cluster with these members: URLs such as `http://10.0.0.1:2379`. The source tries them in
    /// random order.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// // A list as etcdctl takes it, for example from an environment variable.
    /// let members = "http://10.0.0.1:2379,http://10.0.0.2:2379";
    /// let source = EtcdSource::to(members.split(',')).prefix("app/");
    /// ```
    pub fn to<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            range: None,
            records: false,
            prev_values: false,
            cache: SourceCache::default(),
            on_divergence: OnDivergence::default(),
            user: None,
            tls: None,
            fence: None,
            builder: Box::new(Builder::new),
            connect_timeout: Duration::from_secs(2),
            call_timeout: Duration::from_secs(5),
            silence: Duration::from_secs(10),
            stale_after: None,
            backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(10)),
            audit: None,
            begin: Begin::Now,
            message_bytes: 64 * 1024 * 1024,
        }
    }

    /// Watches every key that starts with `prefix`.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// // With the slash, because `app` is a prefix of `apple` too.
    /// let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// ```
    pub fn prefix(self, prefix: impl Into<Bytes>) -> Self {
        self.within(KeyRange::prefix(prefix))
    }

    /// Watches every key from `start` up to, but not including, `end`. If that is no key, connecting fails
    /// with [`NoRange`](super::ConnectError::NoRange).
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// // The first half of 2026, without the first of July.
    /// let source = EtcdSource::to(["http://10.0.0.1:2379"]).range("log/2026-01", "log/2026-07");
    /// ```
    pub fn range(self, start: impl Into<Bytes>, end: impl Into<Bytes>) -> Self {
        let (start, end) = (start.into(), end.into());
        // On the wire, an empty end means a single key, and a zero byte means no end. An empty range could turn
        // into one of those, so it is dropped here, and `connect` fails with `NoRange`.
        let is_empty = end.is_empty() || end <= start;
        let mut source = self.within(KeyRange::from_wire(start, end));
        source.range = source.range.filter(|_| !is_empty);
        source
    }

    /// Watches one key.
    pub fn key(self, key: impl Into<Bytes>) -> Self {
        self.within(KeyRange::one(key))
    }

    /// Watches every key.
    pub fn everything(self) -> Self {
        self.within(KeyRange::all())
    }

    fn within(mut self, range: KeyRange) -> Self {
        self.range = Some(range);
        self
    }

    /// Publishes [records](crate::record) instead of plain values. A record has the key's revisions, version
    /// and lease beside its value.
    ///
    /// ```no_run
    /// use kvwatch_etcd::{record, source::EtcdSource};
    ///
    /// let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("jobs/").records();
    /// let (hub, _source, driver) = source.connect_blocking()?;
    /// std::thread::spawn(|| driver.run());
    /// let event = hub.watch("jobs/1")?.recv()?;
    /// if let Some(value) = event.value_bytes() {
    ///     let job = record::decode(event.key_bytes().clone(), value.clone()).unwrap();
    ///     println!("written {} times, with lease {:x}", job.version, job.lease);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn records(mut self) -> Self {
        self.records = true;
        self
    }

    /// Sets what the source keeps in memory. Default: [`SourceCache::Keys`].
    pub fn cache(mut self, kept: SourceCache) -> Self {
        self.cache = kept;
        self
    }

    /// Sets what happens to the hub after a backup was restored, or if the endpoints lead to another cluster.
    /// Default: [`OnDivergence::NewHub`].
    ///
    /// ```
    /// # use kvwatch_etcd::source::{EtcdSource, OnDivergence};
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// // This cluster's backups are restored with `--bump-revision`, so that revisions never go back.
    /// let source = source.on_divergence(OnDivergence::Resync);
    /// ```
    pub fn on_divergence(mut self, action: OnDivergence) -> Self {
        self.on_divergence = action;
        self
    }

    /// Sets whether events carry previous values. Default: no.
    ///
    /// They come from the [cache](Self::cache) if it has values. Otherwise etcd reads each one from its
    /// store. A compacted one is [`Unavailable`](kvwatch::PrevValue::Unavailable).
    ///
    /// ```
    /// # use kvwatch_etcd::source::{EtcdSource, SourceCache};
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// // From memory, so that they cost etcd nothing.
    /// let source = source.cache(SourceCache::Values).prev_value(true);
    /// ```
    pub fn prev_value(mut self, wanted: bool) -> Self {
        self.prev_values = wanted;
        self
    }

    /// Logs in as this user. The user must be allowed to read the whole range, and to write the
    /// [fence](Self::fence) if there is one.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// // After `etcdctl role grant-permission watcher read app/ --prefix`, and a user with that role:
    /// let password = std::env::var("ETCD_PASSWORD").unwrap_or_default();
    /// let source = source.user("watcher", password);
    /// ```
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Connects over TLS. The endpoints must be `https://` URLs.
    ///
    /// ```no_run
    /// # use kvwatch_etcd::source::EtcdSource;
    /// use tonic::transport::{Certificate, ClientTlsConfig};
    ///
    /// let authority = Certificate::from_pem(std::fs::read("ca.pem")?);
    /// let source = EtcdSource::to(["https://10.0.0.1:2379"])
    ///     .prefix("app/")
    ///     .tls(ClientTlsConfig::new().ca_certificate(authority));
    /// # Ok::<(), std::io::Error>(())
    /// ```
    pub fn tls(self, config: ClientTlsConfig) -> Self {
        self.tls_from(move || Ok(config.clone()))
    }

    /// Connects over TLS, and reads the certificates again for each new connection. Use it for certificates
    /// that are renewed while the program runs.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// use std::fs::read;
    /// use tonic::transport::{Certificate, ClientTlsConfig, Identity};
    ///
    /// let source = EtcdSource::to(["https://10.0.0.1:2379"]).prefix("app/").tls_from(|| {
    ///     let client = Identity::from_pem(read("client.pem")?, read("client.key")?);
    ///     let authority = Certificate::from_pem(read("ca.pem")?);
    ///     Ok(ClientTlsConfig::new().identity(client).ca_certificate(authority))
    /// });
    /// ```
    pub fn tls_from(
        self,
        read: impl Fn() -> io::Result<ClientTlsConfig> + Send + Sync + 'static,
    ) -> Self {
        self.tls_with(move |endpoint| endpoint.tls_config(read()?).map_err(io::Error::other))
    }

    /// Like [`tls_from`](Self::tls_from), but the function sets TLS up itself. Use it for your own check of
    /// certificates, with [`Endpoint::tls_config_with_verifier`].
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// use tonic::transport::ClientTlsConfig;
    ///
    /// let source = EtcdSource::to(["https://10.0.0.1:2379"]).prefix("app/").tls_with(|endpoint| {
    ///     endpoint.tls_config(ClientTlsConfig::new().domain_name("etcd")).map_err(std::io::Error::other)
    /// });
    /// ```
    pub fn tls_with(
        mut self,
        secure: impl Fn(Endpoint) -> io::Result<Endpoint> + Send + Sync + 'static,
    ) -> Self {
        self.tls = Some(Box::new(secure));
        self
    }

    /// Sets a key within the range that the source may write, to learn how far its watch is.
    ///
    /// You need it if the cluster is older than 3.4.31 or 3.5.13, and the program waits for revisions that
    /// change no key of the range: with [`Hub::wait_for`](kvwatch::Hub::wait_for), a wait of a mirror, or
    /// [`SourceHandle::sync`](super::SourceHandle::sync). The same goes for `etcd grpc-proxy`. Without a
    /// fence, `sync` fails there with [`NoProgress`](super::SyncError::NoProgress), and other waits can take
    /// 10 minutes.
    ///
    /// The source puts the key, with an empty value, at most every 100 milliseconds during a wait, and every
    /// 5 minutes otherwise. Watchers of the range get these events.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// // A key that nothing else uses.
    /// let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/").fence("app/.fence");
    /// ```
    pub fn fence(mut self, key: impl Into<Bytes>) -> Self {
        self.fence = Some(key.into());
        self
    }

    /// Sets the sizes of the hub. The source itself sets the start revision and the epoch. It calls `builder`
    /// again for the new hub after a reset. Default: [`Builder::new`].
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// use kvwatch::Builder;
    ///
    /// // Watchers can go back by a million events, as far as these fit into 1 GiB.
    /// let source = source.builder(|| Builder::new().history_events(1_000_000).history_bytes(1 << 30));
    /// ```
    pub fn builder(mut self, builder: impl Fn() -> Builder + Send + Sync + 'static) -> Self {
        self.builder = Box::new(builder);
        self
    }

    /// Sets how often the source compares its revision with etcd's. Default: 10 seconds.
    ///
    /// If the watch is behind and stays silent until the next time, the source asks another member whether
    /// the watch has missed something. [`SourceHandle::sync`](super::SourceHandle::sync) waits as long for a
    /// watch that cannot say where it is.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// # use std::time::Duration;
    /// // One small read every 2 seconds. The source leaves a silent watch after about 4.
    /// let source = source.silence(Duration::from_secs(2));
    /// ```
    pub fn silence(mut self, time: Duration) -> Self {
        self.silence = time;
        self
    }

    /// Sets the [age](kvwatch::source::Source::freshness) above which the source is stale. Default: 10 seconds plus
    /// the [`silence`](Self::silence).
    ///
    /// The source then reads etcd's revision at least five times per bound. If it needs its [fence](Self::fence), it
    /// gets only one proof per two silences, so choose a longer bound than that.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// let source = source.stale_after(std::time::Duration::from_secs(5));
    /// ```
    pub fn stale_after(mut self, bound: Duration) -> Self {
        self.stale_after = Some(bound);
        self
    }

    /// Compares the published keys with etcd's at this interval, give or take a tenth. Default: never.
    ///
    /// If they differ, etcd or this source has lost events. The watchers then end as after a restored backup,
    /// and a new hub has the right keys.
    ///
    /// An audit reads every key of the range, without its value, in pages. The source must keep its keys for
    /// that:
    ///
    /// ```
    /// use kvwatch_etcd::source::{ConnectError, EtcdSource, SourceCache};
    /// use std::time::Duration;
    ///
    /// let daily = Duration::from_secs(24 * 60 * 60);
    /// let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/").audit(daily);
    /// let refused = source.cache(SourceCache::Nothing).connect_blocking();
    /// assert!(matches!(refused, Err(ConnectError::NothingToAudit)));
    /// ```
    pub fn audit(mut self, interval: Duration) -> Self {
        self.audit = Some(interval);
        self
    }

    /// Sets the timeouts for connecting to a member, and for one call. Default: 2 and 5 seconds.
    ///
    /// A read times out only if its response sends no bytes for that long. On a slow link, raise the value only if
    /// your own reads or `sync` calls wait that long behind other responses.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// # use std::time::Duration;
    /// // A busy cluster may take long to begin its response.
    /// let source = source.timeouts(Duration::from_secs(5), Duration::from_secs(30));
    /// ```
    pub fn timeouts(mut self, connect: Duration, call: Duration) -> Self {
        self.connect_timeout = connect;
        self.call_timeout = call;
        self
    }

    /// Sets the size of the largest message from etcd, in bytes. Default: 64 MiB.
    ///
    /// A key must fit into it with its value, and with its [previous value](Self::prev_value) if you want
    /// those. Otherwise watchers get a lag in place of the event. If the value alone is too large,
    /// [`SourceStatus::left_out`](super::SourceStatus::left_out) names its key. etcd accepts values of up to
    /// 1.5 MiB, unless its `--max-request-bytes` is higher.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("images/");
    /// // For an etcd with `--max-request-bytes=104857600`.
    /// let source = source.message_bytes(256 << 20);
    /// ```
    pub fn message_bytes(mut self, limit: usize) -> Self {
        self.message_bytes = limit;
        self
    }

    /// Sets the longest wait before a new connection, after the first error and after many. Default: 100
    /// milliseconds and 10 seconds.
    ///
    /// Waits are random. Their limit doubles with each error, and starts again once a watch was open for 30
    /// seconds.
    ///
    /// ```
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// # use std::time::Duration;
    /// // The cluster has few clients, so they may all come back within a second.
    /// let source = source.backoff(Duration::from_millis(50), Duration::from_secs(1));
    /// ```
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.backoff = Backoff::new(first, longest);
        self
    }

    /// Starts this many revisions before etcd's newest one, so that watches can start in the past. Default:
    /// 0.
    ///
    /// If etcd has compacted some of them, the source starts with half as many, a quarter, and so on.
    ///
    /// ```no_run
    /// # use kvwatch_etcd::source::EtcdSource;
    /// # let source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// use kvwatch::Selector;
    ///
    /// let (hub, _source, driver) = source.backfill(10_000).connect_blocking()?;
    /// // The hub is still 10,000 revisions behind: this watcher gets them, and then what is new.
    /// let mut watcher = hub.watch(Selector::all())?;
    /// std::thread::spawn(|| driver.run());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn backfill(mut self, revisions: u64) -> Self {
        self.begin = Begin::Before(revisions);
        self
    }

    /// Continues after a restart, from the lowest of these bookmarks. It replaces a
    /// [backfill](Self::backfill).
    ///
    /// Each consumer continues with [`WatchOptions::after`](kvwatch::WatchOptions::after) and its bookmark.
    /// It must read its keys again if that watch is refused:
    ///
    /// | error | reason |
    /// | --- | --- |
    /// | [`OtherEpoch`](kvwatch::WatchError::OtherEpoch) | etcd cannot prove that its history is the one of the cursor: a backup was restored, the cursor is compacted, or a bookmark is above the cursor |
    /// | [`Compacted`](kvwatch::WatchError::Compacted) | etcd has compacted what follows the bookmark |
    ///
    /// ```no_run
    /// use kvwatch::{Bookmark, WatchOptions};
    /// use kvwatch_etcd::source::{Cursor, EtcdSource};
    ///
    /// # async fn resume(kept: Vec<u8>, bookmark: Bookmark) -> Result<(), Box<dyn std::error::Error>> {
    /// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
    /// let source = source.resume(Cursor::from_bytes(&kept)?, [bookmark]);
    /// let (hub, source, driver) = source.connect().await?;
    /// tokio::spawn(driver.run());
    /// let options = WatchOptions::new().after(bookmark);
    /// let mut port = hub.watch_with("app/port", options)?;
    /// loop {
    ///     // After a lag or the end of the hub, the consumer reads its keys again.
    ///     let event = port.recv_async().await?;
    ///     println!("{event:?}");
    ///     // Take the bookmark first, and then the cursor, which covers it.
    ///     let bookmark = port.bookmark();
    ///     let cursor = source.cursor();
    ///     // Write the cursor first, and then the bookmark.
    /// }
    /// # }
    /// ```
    pub fn resume(mut self, cursor: Cursor, bookmarks: impl IntoIterator<Item = Bookmark>) -> Self {
        let (mut lowest, mut highest) = (cursor.position.revision, 0);
        for bookmark in bookmarks {
            // A bookmark of another epoch belongs to another history. The hub refuses it, so it must not move the
            // start.
            if bookmark.epoch == cursor.epoch {
                lowest = lowest.min(bookmark.revision);
                highest = highest.max(bookmark.revision);
            }
        }
        self.begin = Begin::Resume {
            earlier: cursor,
            lowest,
            highest,
        };
        self
    }
}

impl EtcdSource {
    /// How values are published. `is_kept` is for those that outlive the message that they came in.
    pub(super) fn encode(&self, is_kept: bool) -> fn(&KeyValue) -> Bytes {
        match (self.records, is_kept) {
            (true, _) => record::encode,
            (false, true) => |kv| own(&kv.value),
            (false, false) => |kv| detached(&kv.value),
        }
    }

    pub(super) fn config(&self) -> Config {
        Config {
            encode: self.encode(self.cache == SourceCache::Values),
            prev_values: self.prev_values,
            cache: self.cache,
            resyncs: self.on_divergence == OnDivergence::Resync,
        }
    }

    /// Whether previous values must come from etcd.
    pub(super) fn asks_for_prev_values(&self) -> bool {
        self.prev_values && self.cache != SourceCache::Values
    }

    /// Whether an audit has nothing to compare.
    pub(super) fn cannot_audit(&self) -> bool {
        self.audit.is_some() && self.cache == SourceCache::Nothing
    }
}

impl fmt::Debug for EtcdSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints = self.endpoints.iter().map(|it| without_secrets(it));
        f.debug_struct("EtcdSource")
            .field("endpoints", &endpoints.collect::<Vec<_>>())
            .field("range", &self.range)
            .finish_non_exhaustive()
    }
}
