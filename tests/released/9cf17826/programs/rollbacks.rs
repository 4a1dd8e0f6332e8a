//! Uses the names that the crate `kvwatch` gained in commit 9cf17826.
#[allow(unused_imports)]
use kvwatch::guide::library;
use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Builder, Draft, Mirror, RecvError, Revision, Selector, Watcher};
use std::sync::{Arc, Mutex};
use tracing::{Event, Level, Metadata, Subscriber, span};

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Collects the targets of warnings.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<&'static str>>>);

impl Warnings {
    fn take(&self) -> Vec<&'static str> {
        std::mem::take(&mut self.0.lock().unwrap())
    }
}

impl Subscriber for Warnings {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        *metadata.level() <= Level::WARN
    }
    fn event(&self, event: &Event<'_>) {
        self.0.lock().unwrap().push(event.metadata().target());
    }
    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }
    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}
    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}
    fn enter(&self, _: &span::Id) {}
    fn exit(&self, _: &span::Id) {}
}

fn items(watcher: &mut Watcher) -> String {
    let describe = |item: std::result::Result<kvwatch::Event, _>| match item {
        Ok(event) => format!("{} {}:{}", event.revision(), event.key(), event.value().map_or(0, |it| it.len())),
        Err(RecvError::Lagged(lag)) => format!("lag {}-{}", lag.first, lag.last),
        Err(error) => error.to_string(),
    };
    Vec::from_iter(watcher.try_iter().map(describe)).join(", ")
}

fn take_back(draft: &mut Draft<'_>, revision: Option<Revision>) -> bool {
    draft.rollback(revision)
}

fn rollbacks(warnings: &Warnings) -> Result {
    let (mut publisher, hub) = Builder::new().spawn()?;
    let mut watcher = hub.watch(Selector::all())?;

    let mut draft = publisher.draft();
    draft.at(1).put("a", "1");
    draft.at(2).put("failed", [b'x'; 600]).delete("a");
    draft.at(3).put("c", [b'y'; 700]);
    let results: [bool; 4] = [draft.rollback(2), draft.rollback(2), draft.rollback(None), take_back(&mut draft, Some(0))];
    println!("a middle entry: {results:?}, published {}, {}", draft.publish()?, items(&mut watcher));

    draft.put("failed", "1");
    println!("without a revision: {}, published {}", draft.rollback(None), draft.publish()?);

    draft.at(4).put("d", "first try").rollback(4);
    println!("a retry: published {}, {}", draft.at(4).put("d", "4").publish()?, items(&mut watcher));

    draft.at(5).put("failed", "5").rollback(5);
    println!("a used revision: published {}, [{}]", draft.at(5).publish()?, items(&mut watcher));

    draft.at(6).put("f", "6");
    let was_begun = draft.rollback(7);
    println!("before its start: {was_begun}, published {}, {}", draft.put("g", "7").publish()?, items(&mut watcher));

    draft.at(8).put("failed", "8").rollback(8);
    drop(draft);
    publisher.draft().at(9).put("i", "9").publish()?;
    println!("a skipped revision: {}, {} warnings", items(&mut watcher), warnings.take().len());

    publisher.draft().at(10).put("unknown", "10");
    publisher.draft().at(11).put("k", "11").publish()?;
    println!("a dropped draft: {}", items(&mut watcher));
    Ok(())
}

fn borrowed_rows() -> Result {
    let (_publisher, hub) = Builder::new().start_revision(7).spawn()?;
    let read = |_: SnapshotRequest| {
        let (mut snapshot, page) = (Snapshot::at(7), b"port80".to_vec());
        snapshot.insert_copy("port", String::from("old"));
        snapshot.insert_copy(&page[..4], &page[4..]);
        snapshot.insert_copy(b"long", vec![b'x'; 1000]);
        snapshot.insert_copy(String::from("empty"), "");
        Ok::<_, std::io::Error>(snapshot)
    };
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    driver.step()?;
    for (key, entry) in mirror.view().ok_or("no view")?.entries() {
        println!("row {}: {} bytes at {}", str::from_utf8(key)?, entry.value().len(), entry.revision());
    }
    Ok(())
}

fn target_of_lags(warnings: &Warnings) -> Result {
    warnings.take();
    let (mut publisher, hub) = Builder::new().history_events(0).queue_capacity(1).spawn()?;
    let mut watcher = hub.watch("a")?;
    for revision in 1..=100 {
        publisher.draft().at(revision).put("a", "1").publish()?;
    }
    let has_lag = items(&mut watcher).contains("lag");
    println!("a lag: {has_lag}, logged under kvwatch_core::missed: {}", warnings.take().contains(&"kvwatch_core::missed"));
    Ok(())
}

pub fn main() -> Result {
    let warnings = Warnings::default();
    tracing::subscriber::set_global_default(warnings.clone())?;
    rollbacks(&warnings)?;
    borrowed_rows()?;
    target_of_lags(&warnings)
}
