//! The HTTP client of a server that follows SQLite, directly or through relays. Each hop has a slow link.

use std::thread;
use std::time::Duration;

use axum::Router;
use fastrand::Rng;
use kvwatch::source::Source;
use kvwatch_http::{Client, Feed, HttpSource, Listener};
use kvwatch_tests::link::Link;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

use super::sqlite::Sqlite;
use super::table::Commit;
use super::{Proven, engine};
use crate::http::{SOON, runtime};
use crate::runner::PATIENCE;

const HEARTBEAT: Duration = Duration::from_millis(200);

pub(crate) struct Http<const RELAYS: usize> {
    _clients: Vec<Client>,
    links: Vec<Link>,
    _runtime: Runtime,
    origin: Sqlite<true>,
}

fn serve(source: &Source, runtime: &Runtime) -> Link {
    let (mirror, driver) = source.mirror(source.keys()).unwrap();
    thread::spawn(|| driver.run());
    assert!(mirror.mirror_after(None, *PATIENCE).is_some());
    let router: Router = Feed::from_mirror(mirror).heartbeat(HEARTBEAT).public();
    let socket = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let link = runtime.block_on(Link::to(&socket.local_addr().unwrap().to_string()));
    runtime.spawn(async { axum::serve(Listener::new(socket), router).await });
    link
}

impl<const RELAYS: usize> Proven for Http<RELAYS> {
    const BOUND: Duration = Duration::from_secs(1);

    fn follow(rng: &mut Rng) -> (Self, Vec<Source>) {
        let (origin, mut sources) = Sqlite::with_bound(Self::BOUND, rng);
        let runtime = runtime();
        let mut clients = Vec::new();
        let mut links = Vec::new();
        for hop in 0..=RELAYS {
            let link = serve(&sources[hop], &runtime);
            let client = HttpSource::to(link.url())
                .builder(engine)
                .backoff(SOON, 50 * SOON)
                .timeout(*PATIENCE)
                .stale_after(Self::BOUND)
                .connect_blocking()
                .unwrap();
            sources.push(client.source());
            clients.push(client);
            links.push(link);
        }
        (
            Self {
                _clients: clients,
                links,
                _runtime: runtime,
                origin,
            },
            sources,
        )
    }

    fn commit(&mut self, commit: Commit) {
        self.origin.commit(commit);
    }

    fn links(&self) -> &[Link] {
        &self.links
    }
}
