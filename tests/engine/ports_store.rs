//! The program of "A store and a cache" in `docs/library/store.md`, on a bad day.

include!("../support/snippets/ports_store.rs");

mod tests {
    use kvwatch::Hub;
    use kvwatch_tests::{HANG, eventually};

    use super::*;

    #[test]
    fn guide_shows_this_program() {
        let program = include_str!("../support/snippets/ports_store.rs");
        assert!(include_str!("../../docs/library/store.md").contains(program));
        main().unwrap();
    }

    fn open() -> (Mutex<Store>, Hub) {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let ports = Ports::new();
        (Mutex::new(Store { ports, publisher }), hub)
    }

    #[test]
    fn cache_equals_the_store_after_a_lag() {
        let (store, hub) = open();
        store.lock().unwrap().set("old", 1).unwrap();
        let watcher = hub.watch(Selector::all()).unwrap();
        store.lock().unwrap().set("first", 2).unwrap();
        thread::scope(|scope| {
            let consumer = scope.spawn(|| keep_cache(watcher, &store));
            eventually("the cache has read the store", || {
                hub.watchers()[0].taken >= 2
            });
            let mut locked = store.lock().unwrap();
            // Only a second read of the store finds these two changes.
            locked.ports.remove("old");
            locked.ports.insert("missed".to_owned(), 3);
            locked.publisher.lost(4).unwrap();
            drop(locked);
            eventually("the cache has met the lag", || hub.stats().lagged > 0);

            let mut locked = store.lock().unwrap();
            locked.set("web", 80).unwrap();
            locked.ports.remove("first");
            locked.publisher.publish(Change::delete("first")).unwrap();
            locked.publisher.close(HANG).unwrap();
            drop(locked);
            let expected = [("missed".to_owned(), 3), ("web".to_owned(), 80)];
            assert_eq!(consumer.join().unwrap().unwrap(), Ports::from(expected));
        });
    }

    #[test]
    fn read_covers_the_lag_before_it() {
        let (store, hub) = open();
        let watcher = hub.watch(Selector::all()).unwrap();
        let mut locked = store.lock().unwrap();
        for name in 0..70_000 {
            locked.set(&name.to_string(), 80).unwrap();
        }
        locked.publisher.close(HANG).unwrap();
        drop(locked);
        let cache = keep_cache(watcher, &store).unwrap();
        assert_eq!(hub.stats().lagged, 0);
        assert!(cache == store.lock().unwrap().ports);
    }

    #[test]
    fn cache_survives_a_steady_writer_and_a_last_lag() {
        let (publisher, hub) = Builder::new()
            .history_events(8)
            .queue_capacity(2)
            .spawn()
            .unwrap();
        let ports = Ports::new();
        let store = Mutex::new(Store { ports, publisher });
        let watcher = hub.watch(Selector::all()).unwrap();
        thread::scope(|scope| {
            let consumer = scope.spawn(|| keep_cache(watcher, &store));
            for port in 0..20_000 {
                let name = (port % 1000).to_string();
                store.lock().unwrap().set(&name, port).unwrap();
            }
            let mut locked = store.lock().unwrap();
            locked.ports.remove("7");
            locked.publisher.lost(20_001).unwrap();
            locked.publisher.close(HANG).unwrap();
            drop(locked);
            assert!(consumer.join().unwrap().unwrap() == store.lock().unwrap().ports);
        });
    }
}
