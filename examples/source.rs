//! A source that follows a file of `key=value` lines: `cargo run -p kvwatch-examples --example source -- FILE`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, io, thread};

use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::source::{Freshness, Sink, Source, Update};
use kvwatch::{Backoff, Builder, Change, Revision, Selector};

const POLL: Duration = Duration::from_millis(20);

/// Follows the file until the source is closed.
pub(crate) fn follow(path: PathBuf) -> Result<Source, Box<dyn Error>> {
    let noted = Freshness::now();
    let state = Arc::new(Mutex::new(read(&path, 0)?)); // The first read fails fast.
    let copy = Arc::clone(&state);
    let mut sink = Sink::new(Builder::new().spawn()?.0)
        .backoff(Backoff::new(POLL, 50 * POLL))
        .reader(move |_: SnapshotRequest| Ok::<_, io::Error>(copy.lock().unwrap().clone()));
    sink.fresh(noted);
    sink.live();
    let source = sink.source();
    thread::Builder::new().spawn(move || poll(sink, &path, &state))?;
    Ok(source)
}

fn poll(mut sink: Sink, path: &Path, state: &Mutex<Snapshot>) {
    let mut pause = POLL;
    while !sink.wait(pause) {
        let noted = Freshness::now();
        let old = state.lock().unwrap().clone().into_view();
        let new = match read(path, old.revision() + 1) {
            Ok(new) => new.into_view(),
            // A failed read is no empty state: keep the old one, and try again.
            Err(error) => {
                pause = sink.failed(error);
                continue;
            }
        };
        let changes = Vec::from_iter(new.diff(&old).map(|it| match it.new {
            Some(entry) => Change::put(it.key.clone(), entry.value().clone()),
            None => Change::delete(it.key.clone()),
        }));
        if !changes.is_empty() {
            // A mirror that has seen a revision must be able to read it.
            state.lock().unwrap().apply(new.revision(), &changes);
            if let Err(error) = sink.apply(Update::Transactions(vec![(new.revision(), changes)])) {
                return sink.end(error);
            }
        }
        sink.fresh(noted);
        sink.live();
        pause = POLL;
    }
}

fn read(path: &Path, revision: Revision) -> io::Result<Snapshot> {
    let text = fs::read_to_string(path)?;
    let lines = text.trim_start_matches('\u{feff}').lines();
    let mut state = Snapshot::at(revision);
    for line in lines.filter(|line| !line.trim().is_empty()) {
        let wrong = || io::Error::other("a line has no `=`: write key=value");
        let (key, value) = line.split_once('=').ok_or_else(wrong)?;
        state.insert(key.trim().to_owned(), value.trim().to_owned());
    }
    Ok(state)
}

fn main() -> Result<(), Box<dyn Error>> {
    let source = follow(env::args_os().nth(1).ok_or("name a file")?.into())?;
    let (mirror, driver) = source.mirror(Selector::all())?;
    thread::spawn(|| driver.run());
    let mut events = mirror.watch_state(Selector::all())?;
    loop {
        println!("{:?}", events.recv()?);
    }
}
