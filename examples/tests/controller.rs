//! The example controller, with a store that loses events.

#[path = "../controller.rs"]
#[expect(dead_code, reason = "its main function")]
mod example;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use example::control;
use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Builder, Change, Mirror, Selector};

#[test]
fn world_is_as_the_store_says_after_a_hundred_lags_and_failures() {
    let (mut publisher, hub) = Builder::new()
        .history_events(0)
        .queue_capacity(1)
        .spawn()
        .unwrap();
    let store = Arc::new(Mutex::new(Snapshot::at(0)));
    let read = {
        let store = Arc::clone(&store);
        move |_: SnapshotRequest| Ok::<_, String>(store.lock().unwrap().clone())
    };
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    let driving = thread::spawn(move || driver.run().unwrap());
    let events = mirror.watch_state(Selector::prefix("deploy/")).unwrap();
    let workers = Arc::new(Mutex::new(HashMap::<Bytes, u32>::new()));
    let controller = {
        let workers = Arc::clone(&workers);
        let mut calls = 0;
        thread::spawn(move || {
            control(events, |key, wanted| {
                calls += 1;
                if calls % 7 == 0 {
                    return Err("no machine is free".into());
                }
                workers.lock().unwrap().insert(key.clone(), wanted);
                Ok(())
            })
            .unwrap();
        })
    };
    let mut change = |change: Change| {
        // Readable first, then published.
        store
            .lock()
            .unwrap()
            .apply(publisher.revision() + 1, [&change]);
        publisher.publish(change).unwrap();
    };
    let lags = || hub.stats().lagged;
    for round in 0_u32.. {
        for name in ["web", "mail", "search"] {
            change(match round % 5 {
                0 => Change::delete(format!("deploy/{name}")),
                count => Change::put(format!("deploy/{name}"), count.to_string()),
            });
        }
        if round % 10 == 0 {
            thread::yield_now();
        }
        if lags() >= 200 && round % 5 == 3 {
            break;
        }
    }
    change(Change::put("deploy/mail", "9"));
    change(Change::delete("deploy/search"));
    publisher.close(Duration::from_secs(60)).unwrap();
    controller.join().unwrap();
    driving.join().unwrap();
    let workers = workers.lock().unwrap();
    let running = ["web", "mail", "search"].map(|name| {
        // A deployment that was gone when the controller began was never scaled.
        let running = workers.get(format!("deploy/{name}").as_bytes());
        running.copied().unwrap_or(0)
    });
    assert_eq!(running, [3, 9, 0]);
}
