//! The program of "Keep a copy" in `docs/library/store.md`, on a bad day.

include!("../support/snippets/flags_store.rs");

mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use futures::FutureExt;
    use kvwatch::Hub;
    use kvwatch::mirror::{StateEvent, View};
    use kvwatch_tests::{HANG, join_in_time};

    use super::*;

    #[test]
    fn guide_shows_this_program() {
        let program = include_str!("../support/snippets/flags_store.rs");
        assert!(include_str!("../../docs/library/store.md").contains(program));
        main().unwrap();
    }

    /// A store with a mirror, and a consumer of that mirror.
    struct Service {
        store: Arc<Mutex<Store>>,
        hub: Hub,
        mirror: Mirror,
        consumer: thread::JoinHandle<View>,
    }

    impl Service {
        fn start(builder: Builder) -> Self {
            let database = Connection::open_in_memory().unwrap();
            database.execute_batch(SCHEMA).unwrap();
            let earlier = "INSERT INTO flags VALUES ('1', 'on'), ('old', 'on')";
            database.execute_batch(earlier).unwrap();
            let (publisher, hub) = builder.spawn().unwrap();
            let store = Arc::new(Mutex::new(Store {
                database,
                publisher,
            }));
            let reader = Arc::clone(&store);
            let read = move |request: SnapshotRequest| reader.lock().read(&request);
            let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
            thread::spawn(move || driver.run());
            let mut events = mirror.watch_state(Selector::all()).unwrap();
            let consumer = thread::spawn(move || {
                let mut state = View::default();
                for event in events.iter() {
                    match event.unwrap() {
                        StateEvent::State(view) => state = view,
                        StateEvent::Change(event) => state.apply(event.as_ref()),
                    }
                }
                state
            });
            Self {
                store,
                hub,
                mirror,
                consumer,
            }
        }

        fn assert_copies_equal_sql(self) {
            let view = self.mirror.wait_for(self.hub.revision(), HANG).unwrap();
            self.store.lock().publisher.close(HANG).unwrap();
            let consumed = join_in_time(self.consumer);
            let mut store = self.store.lock();
            assert!(store.write("too late", Some("on")).is_err());
            let request = SnapshotRequest::new(Selector::all(), 0);
            let stored = store.read(&request).unwrap().into_view();
            assert_eq!(Vec::from_iter(&view), Vec::from_iter(&stored));
            assert_eq!(Vec::from_iter(&consumed), Vec::from_iter(&stored));
        }
    }

    /// Sets or deletes a flag. The table refuses a quarter of these writes.
    fn write(store: &Mutex<Store>, random: &mut fastrand::Rng) {
        let state = [Some("on"), Some("off"), None, Some("maybe")][random.usize(..4)];
        let written = store.lock().write(&random.u8(..50).to_string(), state);
        assert_eq!(written.is_err(), state == Some("maybe"));
    }

    /// Commits a new flag, and then fails or panics.
    fn commit_in_doubt(store: &Mutex<Store>, name: &str, panics: bool) {
        let Store {
            database,
            publisher,
        } = &mut *store.lock();
        let change = Change::put(format!("flags/{name}"), "on");
        let commit = || {
            let insert = "INSERT INTO flags VALUES (?1, 'on')";
            database.execute(insert, [name]).unwrap();
            assert!(!panics, "on purpose");
            Err::<(), _>("the sync has failed")
        };
        let result = catch_unwind(AssertUnwindSafe(|| publisher.commit([change], commit)));
        assert!(!matches!(result, Ok(Ok(_))));
    }

    #[test]
    fn copies_equal_sql_after_lags_and_panics() {
        let service = Service::start(Builder::new().history_events(4).queue_capacity(1));
        thread::scope(|scope| {
            for seed in 0..4 {
                let store = &service.store;
                scope.spawn(move || {
                    let mut random = fastrand::Rng::with_seed(seed);
                    for round in 0..10 {
                        (0..50).for_each(|_| write(store, &mut random));
                        commit_in_doubt(store, &format!("{seed}-{round}"), round % 2 == 0);
                    }
                });
            }
        });
        service.assert_copies_equal_sql();
    }

    #[test]
    fn statement_without_a_row_publishes_no_change() {
        let service = Service::start(Builder::new());
        let mut watcher = service.hub.watch(Selector::all()).unwrap();
        service.store.lock().write("missing", None).unwrap();
        service.store.lock().write("old", None).unwrap();
        assert_eq!(watcher.recv().unwrap().key(), "flags/old");
        service.assert_copies_equal_sql();
    }

    #[test]
    fn refused_and_cancelled_requests_reload_nobody() {
        let service = Service::start(Builder::new());
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let (running, finished) = std::sync::mpsc::channel::<()>();
        for seed in 0..200 {
            let store = Arc::clone(&service.store);
            let running = running.clone();
            let request = async {
                let work = move || {
                    write(&store, &mut fastrand::Rng::with_seed(seed));
                    drop(running);
                };
                tokio::task::spawn_blocking(work).await
            };
            // The request is cancelled at its first await.
            let _inside = runtime.enter();
            drop(request.now_or_never());
        }
        drop(running);
        finished.recv().unwrap_err();
        assert!(service.hub.revision() > 100);
        let hub = service.hub.clone();
        service.assert_copies_equal_sql();
        assert_eq!(hub.stats().lagged, 0);
    }
}
