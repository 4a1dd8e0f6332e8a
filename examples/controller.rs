//! A controller that runs as many workers as each key `deploy/NAME` asks for:
//! `cargo run -p kvwatch-examples --example controller`.
//!
//! It reconciles each changed key with its current state, however often the key has changed, and
//! retries failures with backoff.

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, SnapshotRequest, StateEvent, StateWatcher, View};
use kvwatch::{Backoff, Builder, Change, EndReason, Mirror, RecvTimeoutError, Selector, WorkQueue};

fn main() -> Result<(), Box<dyn Error>> {
    let (mut publisher, hub) = Builder::new().spawn()?;
    // This mirror has no store. An empty snapshot at 0 is the state before the first publish.
    let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("deploy/"), read)?;
    thread::spawn(move || driver.run_retrying(Backoff::default()));
    let events = mirror.watch_state(Selector::prefix("deploy/"))?;

    publisher.publish(Change::put("deploy/web", "3"))?;
    publisher.publish(Change::put("deploy/mail", "1"))?;
    publisher.publish(Change::delete("deploy/web"))?;
    drop(publisher);
    control(events, |key, wanted| {
        println!("{}: {wanted} workers", key.escape_ascii());
        Ok(())
    })
}

/// Calls `scale` for each deployment with the number of workers that it should have, until the
/// store ends and every deployment is reconciled.
pub(crate) fn control(
    mut events: StateWatcher,
    mut scale: impl FnMut(&Bytes, u32) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let mut queue = WorkQueue::new().delay(Duration::from_millis(5));
    let mut state = View::default();
    loop {
        let received = match queue.next_due() {
            Some(due) => events.recv_deadline(due),
            None => events.recv().map_err(Into::into),
        };
        match received {
            // After a lag too, only the changed keys are queued.
            Ok(StateEvent::State(view)) => {
                view.diff(&state).for_each(|it| queue.add(it.key.clone()));
                state = view;
            }
            Ok(StateEvent::Change(event)) => {
                queue.add(event.key_bytes());
                state.apply(event.as_ref());
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Closed(EndReason::ShutDown)) => match queue.next_due() {
                Some(due) => thread::sleep(due.saturating_duration_since(Instant::now())),
                None => return Ok(()),
            },
            Err(error) => return Err(error.into()),
        }
        while let Some(key) = queue.pop() {
            let value = state
                .get(&key)
                .map(|value| value.escape_ascii().to_string());
            let wanted = value.map_or(Ok(0), |value| value.parse());
            match wanted
                .map_err(Into::into)
                .and_then(|wanted| scale(&key, wanted))
            {
                Ok(()) => queue.done(&key),
                Err(error) => {
                    println!("{}: {error}, again later", key.escape_ascii());
                    queue.retry(&key);
                }
            }
        }
    }
}
