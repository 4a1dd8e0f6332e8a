//! A TCP relay in front of a test's server, which can stop forwarding.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::thread;

use crate::cluster::{Cluster, until};

#[derive(Default)]
struct Switches {
    is_frozen: AtomicBool,
    freezes_at_fetch: AtomicBool,
    is_dropped: AtomicBool,
}

pub(crate) struct Relay {
    port: u16,
    switches: Arc<Switches>,
}

impl Relay {
    pub(crate) fn new(db: &Cluster) -> Self {
        Self::start(db, false)
    }

    /// A relay that hands out ordinary sessions to replication clients, as a pooler may.
    pub(crate) fn pooler(db: &Cluster) -> Self {
        Self::start(db, true)
    }

    fn start(db: &Cluster, is_pooler: bool) -> Self {
        let (listener, server) = (TcpListener::bind("127.0.0.1:0").unwrap(), db.port());
        let (port, switches) = (
            listener.local_addr().unwrap().port(),
            Arc::<Switches>::default(),
        );
        let shared = Arc::clone(&switches);
        thread::spawn(move || {
            for client in listener
                .incoming()
                .flatten()
                .take_while(|_| !shared.is_dropped.load(SeqCst))
            {
                let server = TcpStream::connect(("127.0.0.1", server)).unwrap();
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (from, to, shared) = (
                        from.try_clone().unwrap(),
                        to.try_clone().unwrap(),
                        Arc::clone(&shared),
                    );
                    thread::spawn(move || forward(from, to, &shared, is_pooler));
                }
            }
        });
        Self { port, switches }
    }

    pub(crate) fn url(&self) -> String {
        format!(
            "postgres://postgres@127.0.0.1:{}/postgres?sslmode=disable",
            self.port
        )
    }

    /// While it is frozen, each side finds the other silent, and no connection closes.
    pub(crate) fn freeze(&self, is_frozen: bool) {
        self.switches.is_frozen.store(is_frozen, SeqCst);
    }

    /// Runs `cause`, and waits until the relay has frozen at the next request for rows.
    pub(crate) fn freeze_at_fetch(&self, cause: impl FnOnce()) {
        self.switches.freezes_at_fetch.store(true, SeqCst);
        cause();
        until("a fetch", || self.switches.is_frozen.load(SeqCst));
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, switches: &Switches, is_pooler: bool) {
    let mut buffer = [0; 8192];
    to.set_nodelay(true).unwrap();
    loop {
        let length = from.read(&mut buffer).unwrap_or(0);
        let is_fetch = buffer[..length].windows(5).any(|it| it == b"FETCH");
        if is_fetch && switches.freezes_at_fetch.swap(false, SeqCst) {
            switches.is_frozen.store(true, SeqCst);
        }
        until("the relay to thaw", || !switches.is_frozen.load(SeqCst));
        let data = &mut buffer[..length];
        if is_pooler && data.ends_with(b"replication\0database\0\0") {
            // As many bytes, but without effect.
            data[length - 22..].copy_from_slice(b"pooler.drop\0database\0\0");
        }
        if length == 0 || to.write_all(data).is_err() {
            _ = to.shutdown(Shutdown::Both);
            return;
        }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.freeze(false);
        self.switches.is_dropped.store(true, SeqCst);
        _ = TcpStream::connect(("127.0.0.1", self.port));
    }
}
