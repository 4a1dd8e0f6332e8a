//! The HTTP client, directly or through a relay, of a server that follows a file.

use std::time::Duration;

use fastrand::Rng;
use kvwatch::Change;
use kvwatch::source::Source;
use kvwatch_http::{Client, Feed, HttpSource};
use kvwatch_tests::link::Link;
use tokio::runtime::Runtime;

use super::file::File;
use super::{Followed, Outage, WRONG_ANSWERS};
use crate::http::{SOON, Server, runtime};
use crate::options::pick;
use crate::runner::{PATIENCE, note};

const HEARTBEAT: Duration = Duration::from_millis(100);

pub(crate) struct Http<const RELAYS: usize> {
    /// The client of each server.
    clients: Vec<Client>,
    /// The origin, and then each relay.
    servers: Vec<Server>,
    /// The server whose link has the outage.
    failing: usize,
    origin: Source,
    file: File,
    runtime: Runtime,
    rng: Rng,
}

fn serve(server: &mut Server, source: &Source) {
    let (mirror, driver) = source.mirror(source.keys()).unwrap();
    let runtime = server.start(Feed::from_mirror(mirror).heartbeat(HEARTBEAT));
    runtime.spawn(driver.run_async(tokio::time::sleep));
}

impl<const RELAYS: usize> Followed for Http<RELAYS> {
    const OUTAGES: &[Outage] = Outage::ALL;
    const IS_REMOTE: bool = true;

    fn follow(mut rng: Rng) -> (Self, Source) {
        let (file, origin) = File::follow(rng.fork());
        let mut source = origin.clone();
        let mut http = Self {
            clients: Vec::new(),
            servers: Vec::new(),
            failing: 0,
            origin,
            file,
            runtime: runtime(),
            rng,
        };
        for _ in 0..=RELAYS {
            let mut server = Server::new(&http.runtime);
            serve(&mut server, &source);
            let client = HttpSource::to(server.link.url()).backoff(SOON, 10 * SOON);
            let client = client.timeout(*PATIENCE).connect_blocking().unwrap();
            source = client.source();
            http.servers.push(server);
            http.clients.push(client);
        }
        (http, source)
    }

    fn write(&mut self, changes: &[Change]) {
        self.file.write(changes);
    }

    fn begin(&mut self, outage: Outage) {
        self.failing = self.rng.usize(..=RELAYS);
        note(format_args!("  of server {}", self.failing));
        let link = &mut self.servers[self.failing].link;
        (self.runtime).block_on(break_link(link, outage, &mut self.rng));
    }

    fn end(&mut self, _: Outage) {
        for server in &mut self.servers {
            self.runtime.block_on(mend_link(&mut server.link));
        }
    }

    fn save(&mut self) {
        self.file.save();
    }

    /// The origin restarts with another history.
    fn replace(&mut self) {
        self.origin.close();
        assert!(self.origin.hub_after(&self.origin.hub()).is_none());
        self.file.replace();
        self.origin = self.file.source();
        serve(&mut self.servers[0], &self.origin);
    }
}

impl<const RELAYS: usize> Drop for Http<RELAYS> {
    fn drop(&mut self) {
        self.origin.close();
    }
}

pub(crate) async fn break_link(link: &mut Link, outage: Outage, rng: &mut Rng) {
    match outage {
        Outage::WrongAnswers => link.answer(pick(rng, WRONG_ANSWERS)).await,
        Outage::Silence => link.set_deaf(true),
        Outage::FailingReads => link.refuse().await,
        Outage::NoDescriptors => link.cut().await,
    }
}

/// Also restarts a link that has failed to accept a connection.
pub(crate) async fn mend_link(link: &mut Link) {
    link.set_deaf(false);
    link.cut().await;
}
