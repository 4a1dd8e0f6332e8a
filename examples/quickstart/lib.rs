//! Loads a store that is watched in every way, and checks what each watcher received.
//!
//! ```text
//!   git log, or a file ─▶ a watched table of redb ─▶ the hub
//!                                                      ├▶ a key           with previous values
//!                                                      ├▶ a prefix
//!                                                      ├▶ everything
//!                                                      ├▶ everything, in a tokio task
//!                                                      ├▶ everything, slow: falls behind, catches up
//!                                                      └▶ late: replays from a past revision
//! ```

mod check;
mod choice;
mod following;
pub mod input;
mod report;
mod store;

use std::io::Write;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser;
use kvwatch::{Revision, Selector, WatchOptions};
use kvwatch_redb::{selector, watched_key};

use check::{Outcome, State, check};
use choice::choose;
use following::{follow, follow_with_tokio};
use input::{Git, InputError, Transaction, files_of, read_lines};
use report::{Progress, report};
use store::{FILES, Store};

/// Any error. The program prints it and exits.
pub type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Events that the engine keeps in memory. Most inputs have more, so that the late watcher reads
/// the store's own log, and the slow watcher reads a part of it.
const HISTORY: usize = 1024;
/// The queue capacity of the slow watcher, in events.
const SLOW_QUEUE: usize = 8;
/// One in this many transactions is committed durably. Otherwise loading would mostly wait for the
/// disk. A store that acknowledges writes to clients must commit each of them durably.
const DURABLE_EVERY: usize = 1000;

const EXAMPLES: &str = "Examples:
  quickstart                                      this repository's own history
  quickstart --repo ../other --prefix src/        another one, and a prefix to watch
  quickstart --changes examples/sample.jsonl      a file, with lines such as
      {\"tx\":1,\"put\":\"key\",\"value\":\"text\"}
      {\"tx\":1,\"delete\":\"key\"}";

/// Loads a small key-value store on redb, watches it in every way, and checks what the watchers
/// received.
///
/// The input is the history of a git repository: a commit is a transaction, paths are keys, and blob
/// ids are values.
#[derive(Debug, Default, Parser)]
#[command(name = "quickstart", after_help = EXAMPLES)]
pub struct Args {
    /// A directory in the git repository to read
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub repo: PathBuf,
    /// A file of changes to read instead
    #[arg(long, value_name = "FILE", conflicts_with = "repo")]
    pub changes: Option<PathBuf>,
    /// The maximum number of transactions to load
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub limit: usize,
    /// The store's directory, which is kept; a temporary file if not given
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// The key to watch; the key that changes most often if not given
    #[arg(long)]
    pub key: Option<String>,
    /// The prefix to watch; the directory that changes most often if not given
    #[arg(long)]
    pub prefix: Option<String>,
}

impl Args {
    fn read(&self, after: Option<&str>) -> Result<Vec<Transaction>, InputError> {
        match &self.changes {
            Some(path) => {
                let mut transactions = read_lines(path, after)?;
                transactions.truncate(self.limit);
                Ok(transactions)
            }
            None => Git { dir: &self.repo }.transactions(after, self.limit),
        }
    }
}

/// Runs the example, and writes a report to `out`.
///
/// # Errors
/// If there is no input, the store fails, or a watcher did not receive what the store has.
pub fn run(args: &Args, out: &mut impl Write) -> Result<(), AnyError> {
    let store = Store::open(args.data.as_deref(), HISTORY)?;
    let (before, position) = store.last()?;
    let input = args.read(position.as_deref())?;
    match (&position, input.len()) {
        (None, 0) => return Err("the input has no transactions: nothing to load".into()),
        (None, count) => writeln!(
            out,
            "a new store takes in {count} transactions, while watchers follow it"
        )?,
        (Some(at), 0) => writeln!(
            out,
            "the store has all of the input, up to {at} (revision {before}): nothing to load"
        )?,
        (Some(at), count) => writeln!(
            out,
            "the store continues after revision {before} ({at}): {count} transactions are new"
        )?,
    }

    let outcomes = watch_while_loading(args, &store, input, out)?;
    let wrong = report(&outcomes, out)?;
    if let (None, Some(commit)) = (&args.changes, store.last()?.1) {
        let files = files_of(Git { dir: &args.repo }, &commit)?;
        let paths = files
            .into_iter()
            .map(|(path, id)| (watched_key(FILES, &*path), id));
        let files: State = paths.collect();
        if files != store.files()? {
            return Err(format!("the store differs from the files of commit {commit}").into());
        }
        let count = files.len();
        writeln!(out, "the store has the {count} files of commit {commit}")?;
    }
    if wrong > 0 {
        return Err(format!("{wrong} watchers did not receive what the store has").into());
    }
    writeln!(out, "every watcher received what the store has")?;
    Ok(())
}

/// Loads the input while watchers receive, and shuts the store down. Returns what each watcher
/// received, and the problems.
fn watch_while_loading(
    args: &Args,
    store: &Store,
    input: Vec<Transaction>,
    out: &mut impl Write,
) -> Result<Vec<Outcome>, AnyError> {
    let hub = &store.hub;
    let (before, _) = store.last()?;
    let last = before + input.len() as Revision;
    let (key, prefix) = choose(args, &input);
    // These watchers receive exactly the events published after these calls.
    let prev_values = WatchOptions::new().prev_value(true);
    let (key, prefix) = (watched_key(FILES, &*key), watched_key(FILES, &*prefix));
    let key = hub.watch_with(Selector::exact(&key), prev_values)?;
    let prefix = hub.watch(Selector::prefix(&prefix))?;
    let files = || selector(FILES);
    let everything = hub.watch(files())?;
    let tokio = hub.watch(files())?;
    let small_queue = WatchOptions::new().capacity(SLOW_QUEUE);
    let slow = hub.watch_with(files(), small_queue)?;
    let mut threads = vec![
        ("key", thread::spawn(|| Ok(follow(key)?))),
        ("prefix", thread::spawn(|| Ok(follow(prefix)?))),
        ("everything", thread::spawn(|| Ok(follow(everything)?))),
        ("tokio", thread::spawn(|| follow_with_tokio(tokio))),
    ];
    // The slow watcher receives nothing before half of the input is loaded.
    let (slow_hub, half) = (hub.clone(), before + (last - before) / 2);
    let slow = move || {
        // If the store fails before that, the watcher ends with the reason.
        let _ = slow_hub.wait_for(half, Duration::from_secs(3600));
        Ok(follow(slow)?)
    };
    threads.push(("slow", thread::spawn(slow)));

    let started = Instant::now();
    let (transactions, mut changes) = (input.len(), 0);
    let progress = Progress::new(transactions);
    for (number, transaction) in input.into_iter().enumerate() {
        changes += transaction.changes.len();
        let durable = number % DURABLE_EVERY == 0 || number + 1 == transactions;
        store.commit(&transaction, durable)?;
        progress.show(number + 1);
    }
    drop(progress);
    let seconds = started.elapsed().as_secs_f64();
    writeln!(
        out,
        "{changes} changes in {seconds:.2} s; one commit in {DURABLE_EVERY} waited for the disk"
    )?;

    // The late watcher registers after everything is loaded, and replays from the middle of the
    // log.
    let middle = WatchOptions::new().start_revision(last / 2 + 1);
    let late = hub.watch_with(files(), middle)?;
    threads.push(("late", thread::spawn(|| Ok(follow(late)?))));

    // Every watcher receives everything published, and then its end.
    let (log, files) = (store.events()?, store.files()?);
    store.shut_down()?;
    let mut outcomes = Vec::new();
    for (name, thread) in threads {
        let followed = thread
            .join()
            .map_err(|_| format!("watcher {name:?} panicked"))?;
        outcomes.push(check(name, followed?, &log, &files));
    }
    Ok(outcomes)
}
