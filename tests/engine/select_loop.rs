//! The loop of `docs/library/choosing.md` that waits for a watcher and a channel.

include!("../support/snippets/select_loop.rs");

mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use kvwatch::{Builder, EndReason};
    use kvwatch_tests::{in_time, put};

    use super::*;

    #[test]
    fn guide_shows_this_loop() {
        let program = include_str!("../support/snippets/select_loop.rs");
        assert!(include_str!("../../docs/library/choosing.md").contains(program));
    }

    #[test]
    fn steady_writer_neither_hides_events_nor_the_stop() {
        in_time(|| {
            let (mut publisher, hub) = Builder::new().history_events(1000).spawn().unwrap();
            let mut watcher = hub.watch("k").unwrap();
            let (stop, stopped) = bounded(1);
            let has_ended = AtomicBool::new(false);
            let mut last = 0;
            thread::scope(|scope| {
                scope.spawn(|| {
                    while !has_ended.load(Ordering::Relaxed) {
                        if publisher.publish(put("k")).unwrap() == 20_000 {
                            stop.send(()).unwrap();
                        }
                    }
                });
                let mut follows =
                    |first, end| assert_eq!(std::mem::replace(&mut last, end) + 1, first);
                run(&mut watcher, stopped, |item| match item {
                    Ok(event) => follows(event.revision(), event.revision()),
                    Err(RecvError::Lagged(lag)) => follows(lag.first, lag.last),
                    Err(RecvError::Closed(_)) => has_ended.store(true, Ordering::Relaxed),
                });
            });
            assert!(last >= 20_000);
            assert_eq!(watcher.end_reason(), Some(EndReason::Closed));
        });
    }

    #[test]
    fn lag_and_shutdown_wake_the_loop() {
        in_time(|| {
            let (mut publisher, hub) = Builder::new().spawn().unwrap();
            let mut watcher = hub.watch("k").unwrap();
            let (seen, items) = bounded(0);
            let handle = move |item| seen.send(item).unwrap();
            let consumer = thread::spawn(move || run(&mut watcher, never(), handle));
            publisher.lost(5).unwrap();
            assert!(matches!(items.recv(), Ok(Err(RecvError::Lagged(_)))));
            drop(publisher);
            assert_eq!(
                items.recv(),
                Ok(Err(RecvError::Closed(EndReason::ShutDown)))
            );
            consumer.join().unwrap();
        });
    }
}
