//! A job queue that survives being killed, on a store that has its own log:
//! `cargo run -p kvwatch-examples --example replay -- DIR`. Kill it, and start it again.

use std::sync::Arc;
use std::{env, error::Error, thread};

use kvwatch::subscription::{FilePositions, Subscription};
use kvwatch::{Builder, Change, Lineage, Selector, WatchOptions};
use kvwatch::{Replay, ReplayError, ReplayRequest, Replayed, Revision};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

/// The job that was added at each revision, and the store's lineage at 0.
const LOG: TableDefinition<Revision, &str> = TableDefinition::new("log");

struct Log(Arc<Database>);

impl Replay for Log {
    /// Nothing is ever removed, so any watch can start at 1, even while the log is empty.
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let read = || -> Result<Replayed, redb::Error> {
            let log = self.0.begin_read()?.open_table(LOG)?;
            let mut transactions = Vec::new();
            let entries = log.range(request.from..=request.to)?;
            // Jobs are short: this many are far below `request.max_bytes`.
            for entry in entries.take(request.max_events) {
                let (revision, job) = entry?;
                let change = Change::put(job.value().to_owned(), "");
                transactions.push((revision.value(), vec![change]));
            }
            // The next step starts after this revision.
            let upto = transactions.last().map_or(request.to, |last| last.0);
            Ok(Replayed { transactions, upto })
        };
        read().map_err(|error| ReplayError::Failed(error.into()))
    }
}

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let folder = env::args().nth(1).ok_or("usage: replay DIR [JOBS]")?;
    let jobs: u64 = env::args().nth(2).map_or(Ok(100), |jobs| jobs.parse())?;
    let positions = FilePositions::open(&folder)?;
    let database = Arc::new(Database::create(format!("{folder}/log.redb"))?);
    let start = database.begin_write()?;
    let mut log = start.open_table(LOG)?;
    let last = log.last()?.map_or(0, |job| job.0.value());
    let lineage: Lineage = log.get(0)?.map_or("".parse(), |it| it.value().parse())?;

    // The log also serves commits that a crash kept from being published.
    let engine = Builder::new().last_commit(last).continues(lineage);
    let (mut publisher, hub) = engine.replay(Log(Arc::clone(&database))).spawn()?;
    log.insert(0, hub.lineage().to_string().as_str())?;
    drop(log);
    start.commit()?;

    // Starts at the first job, or after the last acknowledged one.
    let (all, from_first) = (Selector::all(), WatchOptions::new().start_revision(1));
    let mut worker = Subscription::open(&hub, "worker", all, from_first, positions)?;
    let working = thread::spawn(move || -> Result<(), Box<dyn Error + Send + Sync>> {
        while let Some(job) = worker.iter().next() {
            println!("{} is done", job?.key());
            worker.ack()?;
        }
        Ok(())
    });

    for number in last + 1..=jobs {
        let job = format!("job/{number}");
        let transaction = database.begin_write()?;
        transaction.open_table(LOG)?.insert(number, job.as_str())?;
        transaction.commit()?;
        publisher.publish_transactions([(number, [Change::put(job, "")])])?;
    }
    drop(publisher);
    working.join().expect("the worker does not panic")
}
