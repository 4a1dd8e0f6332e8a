//! A crowd that comes and goes, while the publisher leaves its events to the dispatcher.

use ::shuttle::thread;

use super::{check_part, poll_once};
use crate::{Builder, Change};

/// The third watcher makes a crowd, and leaves at any moment. No later publish makes up for a lost wake-up.
#[test]
fn reliable_events_arrive_while_a_crowd_comes_and_goes() {
    check_part(2, || {
        let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
        let dispatcher = thread::spawn(|| dispatcher.run());
        let receivers = [("k", [1, 3]), ("k", [1, 3]), ("other", [2, 4])].map(|(key, due)| {
            let mut watcher = hub.watch(key).unwrap();
            thread::spawn(move || {
                assert_eq!(due.map(|_| poll_once(&mut watcher).unwrap()), due);
                watcher
            })
        });
        let visitor = thread::spawn(move || {
            let watcher = hub.watch("k").unwrap();
            thread::yield_now();
            drop(watcher);
        });
        for key in ["k", "other", "k", "other"] {
            publisher.publish(Change::put(key, "v")).unwrap();
        }
        drop(receivers.map(|receiver| receiver.join().unwrap()));
        visitor.join().unwrap();
        drop(publisher);
        dispatcher.join().unwrap();
    });
}
