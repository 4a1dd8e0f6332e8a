//! The loop over seeds, and the report of a history that fails.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::process::Command;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, LazyLock, Once};
use std::time::Duration;
use std::{env, panic, thread};

use kvwatch_tests::HANG;
use parking_lot::Mutex;

use crate::threads::process_time;

/// The name of the thread that runs a history.
const THREAD: &str = "history";
/// The variable that tells a process that it runs only one test.
const ALONE: &str = "KVWATCH_TEST_IS_ALONE";
/// A test ends after this many failed histories.
const MAX_FAILURES: usize = 10;

/// The limit of one wait. It is shorter than the limit of a test, so that the report names the seed.
pub(crate) static PATIENCE: LazyLock<Duration> =
    LazyLock::new(|| Duration::from_secs(variable("PATIENCE").unwrap_or(60)));

/// The panics of threads that run no history. The next history that ends reports them.
static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());
static OUTCOMES: Mutex<BTreeMap<&str, u64>> = Mutex::new(BTreeMap::new());

/// The steps and the first panic of one history.
#[derive(Default)]
struct Journal {
    steps: String,
    panic: Option<String>,
}

thread_local! {
    static JOURNAL: RefCell<Arc<Mutex<Journal>>> = RefCell::default();
}

/// Counts an outcome, to show that the histories reach it.
pub(crate) fn count(outcome: &'static str) {
    *OUTCOMES.lock().entry(outcome).or_default() += 1;
}

/// Adds a line to this thread's history, which a failure prints.
pub(crate) fn note(line: std::fmt::Arguments<'_>) {
    let line = line.to_string();
    JOURNAL.with_borrow(|journal| writeln!(journal.lock().steps, "  {line}").unwrap());
}

fn variable(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    let number = text.trim().parse();
    Some(number.unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")))
}

/// Runs this many histories, unless the environment says otherwise. The usual ones must reach these
/// [outcomes](count).
pub(crate) fn run(history: fn(u64), usual: u64, expected: &[&str]) {
    run_parallel(history, usual, 1, expected);
}

/// Like [`run`], with so many histories at once. They must not measure or limit the process.
pub(crate) fn run_parallel(history: fn(u64), usual: u64, parallel: u64, expected: &[&str]) {
    let parallel = variable("PARALLEL")
        .filter(|_| parallel > 1)
        .unwrap_or(parallel);
    match thread::current().name() {
        Some(test) if test != "main" && env::var_os(ALONE).is_none() => run_alone(test),
        _ => run_histories(history, usual, parallel, expected),
    }
}

/// Runs a test in a process of its own, where every thread, panic and limit belongs to its histories.
fn run_alone(test: &str) {
    let mut command = Command::new(env::current_exe().unwrap());
    command
        .args(["--exact", test, "--nocapture"])
        .env(ALONE, "1");
    let output = command.output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    // The rest is the report of its harness.
    let results = printed.lines().filter(|line| line.contains(" histories, "));
    let results = Vec::from_iter(results).concat();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{results}\n{errors}");
    assert!(!results.is_empty(), "no test has the name {test}");
    println!("{test}: {results}");
}

fn run_histories(history: fn(u64), usual: u64, parallel: u64, expected: &[&str]) {
    let first = variable("SEED");
    let histories = variable("HISTORIES").unwrap_or(if first.is_some() { 1 } else { usual });
    let is_usual = first.is_none() && histories >= usual;
    let first = first.unwrap_or(1);
    record_panics();
    let start = process_time();
    let seeds = Mutex::new(first..first + histories);
    let reports = Mutex::new(BTreeMap::new());
    let next_seed = || seeds.lock().next();
    let work = || {
        while reports.lock().len() < MAX_FAILURES {
            let Some(seed) = next_seed() else { break };
            if let Some(report) = run_history(history, seed) {
                reports.lock().insert(seed, report);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 1..parallel.min(histories) {
            scope.spawn(work);
        }
        work();
    });
    let done = (seeds.into_inner().start - first) as u32;
    let reports = reports.into_inner();
    let failures = Vec::from_iter(reports.keys());
    let each = (process_time() - start) / done.max(1);
    let failed = failures.len();
    let outcomes = std::mem::take(&mut *OUTCOMES.lock());
    println!("{done} histories, {failed} failed, {each:.0?} of CPU time each: {outcomes:?}");
    if let Some(report) = reports.values().next() {
        panic!("{report}\nthese seeds fail: {failures:?}");
    }
    for outcome in expected.iter().filter(|_| is_usual) {
        assert!(outcomes.contains_key(outcome), "no history has {outcome:?}");
    }
}

/// Returns the report of a history during which any thread panics.
fn run_history(run: fn(u64), seed: u64) -> Option<String> {
    let journal = Arc::<Mutex<Journal>>::default();
    let own = Arc::clone(&journal);
    let (running, ended) = mpsc::channel::<()>();
    let history = thread::Builder::new().name(THREAD.to_owned());
    let history = history.spawn(move || {
        let _running = running;
        JOURNAL.set(own);
        run(seed);
    });
    if ended.recv_timeout(HANG) == Err(RecvTimeoutError::Timeout) {
        let Journal { steps, panic } = std::mem::take(&mut *journal.lock());
        let others = PANICS.lock().clone();
        panic!("SEED={seed} hangs: {panic:?} {others:?}\n{steps}");
    }
    // The hook has recorded its panic.
    drop(history.unwrap().join());
    let Journal { steps, panic } = std::mem::take(&mut *journal.lock());
    let others = std::mem::take(&mut *PANICS.lock());
    let failure = Vec::from_iter(panic.into_iter().chain(others.into_iter().take(1))).join("; ");
    if failure.is_empty() {
        return None;
    }
    eprintln!("SEED={seed}: {failure}");
    Some(format!("SEED={seed}:\n{steps}  {failure}"))
}

fn record_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let thread = thread::current();
            let name = thread.name().unwrap_or("a thread");
            let message = format!("{name} {info}").replace('\n', " ");
            if name == THREAD {
                JOURNAL.with_borrow(|journal| _ = journal.lock().panic.get_or_insert(message));
            } else {
                PANICS.lock().push(message);
                print(info);
            }
        }));
    });
}
