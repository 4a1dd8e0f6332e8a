//! The HTTP client, directly or through a relay, on a store in memory. Links cut connections at random bytes, and the
//! server is killed while its clients keep running.

use std::net::TcpListener;
use std::time::Duration;

use axum::Router;
use fastrand::Rng;
use kvwatch::source::Source;
use kvwatch::{Bookmark, Change, Hub, Revision, Selector};
use kvwatch_http::{Client, ClientError, Feed, HttpSource, Listener};
use kvwatch_tests::eventually;
use kvwatch_tests::link::Link;
use tokio::runtime::Runtime;

use crate::options::Options;
use crate::plain::Plain;
use crate::runner::{PATIENCE, count, note};
use crate::store::{Feature, MAIN, State, Store};

pub(crate) const SOON: Duration = Duration::from_millis(2);

pub(crate) fn runtime() -> Runtime {
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime.worker_threads(1).enable_all().build().unwrap()
}

/// A port with a link in front. Dropping the runtime kills the server, and keeps the port.
pub(crate) struct Server {
    runtime: Option<Runtime>,
    socket: TcpListener,
    pub(crate) link: Link,
}

impl Server {
    pub(crate) fn new(links: &Runtime) -> Self {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        Self {
            runtime: None,
            link: links.block_on(Link::to(&socket.local_addr().unwrap().to_string())),
            socket,
        }
    }

    pub(crate) fn start(&mut self, feed: Feed) -> &Runtime {
        self.runtime = None;
        let (socket, router): (_, Router) = (self.socket.try_clone().unwrap(), feed.public());
        let runtime = self.runtime.insert(runtime());
        runtime
            .spawn(async { axum::serve(Listener::new(socket.try_into().unwrap()), router).await });
        runtime
    }

    /// Connects in spite of a cut, and of a relay that is between two hubs.
    fn connect(&self, options: Options, bookmarks: &[Bookmark]) -> Client {
        let source = HttpSource::to(self.link.url())
            .resume(bookmarks.iter().copied())
            .prev_value(true)
            .builder(move || options.engine())
            .backoff(SOON, 10 * SOON)
            .progress(SOON)
            .timeout(*PATIENCE);
        let mut client = None;
        eventually("the client connects", || {
            match source.clone().connect_blocking() {
                Err(ClientError::Unreachable { .. }) => {}
                connected => client = Some(connected.unwrap()),
            }
            client.is_some()
        });
        client.unwrap()
    }
}

pub(crate) struct Http<const HAS_RELAY: bool> {
    clients: [Option<Client>; 2],
    relay: Option<Server>,
    origin: Server,
    store: Plain<false>,
    /// Runs the links.
    _runtime: Runtime,
    rng: Rng,
}

impl<const HAS_RELAY: bool> Http<HAS_RELAY> {
    fn options(&mut self) -> Options {
        Options::any(&mut self.rng, false)
    }

    /// Returns the new epoch.
    fn start_origin(&mut self) -> u64 {
        let options = self.options();
        note(format_args!("  the server starts with {options:?}"));
        let hub = self.store.start(MAIN, &options, &[]);
        let mut driver = self.store.driver(Selector::all());
        let runtime = self.origin.start(Feed::with_state(driver.mirror()));
        runtime.spawn(async move { driver.run_async().await });
        hub.epoch()
    }

    /// Kills the server, or lets its clients see the end of its hub first.
    fn stop_origin(&mut self) {
        if self.rng.bool() {
            self.origin.runtime = None;
        }
        self.store.stop(MAIN);
        self.origin.runtime = None;
    }

    fn start_relay(&mut self) {
        let options = self.options();
        if let Some(relay) = &mut self.relay {
            note(format_args!("  the relay starts with {options:?}"));
            relay.start(Feed::relay(self.origin.connect(options, &[])));
        }
    }

    /// The server that clients connect to.
    fn front(&self) -> &Server {
        self.relay.as_ref().unwrap_or(&self.origin)
    }

    fn client(&self, process: usize) -> &Client {
        self.clients[process].as_ref().expect("it runs")
    }
}

impl<const HAS_RELAY: bool> Store for Http<HAS_RELAY> {
    const FEATURES: &[Feature] = &[
        Feature::Kill,
        Feature::Backups,
        Feature::LiveBackup,
        Feature::LiveRestore,
        Feature::Trim,
        Feature::SecondFollower,
        Feature::OtherWriters,
        Feature::PartialMirrors,
        Feature::Sequences,
    ];

    fn create(mut rng: Rng) -> Self {
        let runtime = runtime();
        let mut http = Self {
            clients: [None, None],
            relay: HAS_RELAY.then(|| Server::new(&runtime)),
            origin: Server::new(&runtime),
            store: Plain::create(rng.fork()),
            _runtime: runtime,
            rng,
        };
        http.start_origin();
        http.start_relay();
        http
    }

    fn start(&mut self, process: usize, options: &Options, bookmarks: &[Bookmark]) -> Hub {
        let bookmarks = &bookmarks[self.rng.usize(..=bookmarks.len())..];
        let client = self.front().connect(options.clone(), bookmarks);
        self.clients[process].insert(client).hub()
    }

    fn stop(&mut self, process: usize) {
        let hub = self.clients[process].take().expect("it runs").hub();
        hub.wait_for(Revision::MAX, *PATIENCE).unwrap_err();
    }

    fn commit(&mut self, changes: &[Change], is_durable: bool) {
        for server in self.relay.iter().chain([&self.origin]) {
            if self.rng.u8(..3) == 0 {
                let bytes = self.rng.usize(..200 * changes.len());
                note(format_args!(
                    "  cut {} after {bytes} bytes",
                    server.link.url()
                ));
                count("cut");
                server.link.cut_after(bytes);
            }
        }
        self.store.commit(changes, is_durable);
    }

    /// Restarts a server. The clients' watchers must continue.
    fn fail(&mut self) {
        count("server restarted");
        if HAS_RELAY && self.rng.bool() {
            return self.start_relay();
        }
        self.stop_origin();
        self.start_origin();
    }

    fn revision(&mut self) -> Revision {
        self.store.revision()
    }

    fn read_all(&mut self) -> State {
        self.store.read_all()
    }

    fn source(&self, process: usize) -> Source {
        self.client(process).source()
    }

    fn settle(&mut self) {
        self.store.settle();
    }

    fn kill(&mut self) {
        self.clients = [None, None];
        self.fail();
    }

    fn back_up(&mut self) {
        self.store.settle();
        self.store.back_up();
    }

    fn restore(&mut self) {
        count("server restored");
        self.stop_origin();
        self.store.restore();
        let (epoch, options) = (self.start_origin(), self.options());
        // Until a relay notices, it rightly serves the old history.
        let served = || self.front().connect(options.clone(), &[]).hub().epoch();
        eventually("the restored history is served", || served() == epoch);
    }

    fn trim(&mut self) {
        self.store.trim();
    }

    fn keeps_prev_value(_: &Options, _: &Change) -> bool {
        true
    }
}
