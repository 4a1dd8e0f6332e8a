//! The program of "Keep a copy" in `docs/library/store.md`, with several writers and with lags.

include!("../support/snippets/memory_store.rs");

mod tests {
    use kvwatch_tests::{HANG, join_in_time};

    use super::*;

    #[test]
    fn guide_shows_this_program() {
        let program = include_str!("../support/snippets/memory_store.rs");
        assert!(include_str!("../../docs/library/store.md").contains(program));
        main().unwrap();
    }

    /// Puts, updates and deletes keys inside and outside of the mirror's range.
    fn write(store: &Mutex<Store>, seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed);
        for round in 0..500 {
            let key = format!("{}/{}", ["app", "web"][random.usize(..2)], random.u8(..50));
            let value = (round % 3 > 0).then(|| format!("{seed}-{round}"));
            store.lock().unwrap().write(&key, value.as_deref()).unwrap();
        }
    }

    #[test]
    fn mirror_equals_the_store_after_lags() {
        let builder = Builder::new().history_events(4).queue_capacity(1);
        let (publisher, hub) = builder.spawn().unwrap();
        let store = Arc::new(Mutex::new(Store {
            rows: BTreeMap::new(),
            revision: 0,
            publisher,
        }));
        let keys = Selector::prefix("app/");
        let reader = Arc::clone(&store);
        let read = move |request: SnapshotRequest| reader.lock().unwrap().read(request.selector());
        let (mirror, mut driver) = Mirror::watch(&hub, keys.clone(), read).unwrap();
        driver.step().unwrap();
        // The driver does not run yet, so it certainly lags.
        write(&store, 0);
        let driving = thread::spawn(move || driver.run());
        thread::scope(|scope| {
            for seed in 1..=4 {
                let store = &store;
                scope.spawn(move || write(store, seed));
            }
        });
        store.lock().unwrap().publisher.close(HANG).unwrap();
        join_in_time(driving).unwrap();

        let mut store = store.lock().unwrap();
        assert!(store.write("app/too late", Some("1")).is_err());
        let stored = store.read(&keys).unwrap().into_view();
        assert!(mirror.view().unwrap().iter().eq(&stored));
        assert!(hub.stats().lagged > 0);
    }
}
