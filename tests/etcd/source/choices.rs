//! What a source does as its options say: what it keeps, and what becomes of a replaced history.

use std::pin::pin;
use std::task::Context;
use std::time::{Duration, Instant};

use futures::StreamExt;
use kvwatch::{EndReason, LagReason, Mirror, PrevValue, RecvError, Selector, WatchOptions};
use kvwatch_etcd::source::{
    ConnectError, Divergence, OnDivergence, SourceCache, SourceEnd, SourceState, metrics,
};
use kvwatch_etcd::wire::etcdserverpb::CompactionRequest;
use kvwatch_tests::etcd::{Client, Cluster, Etcdctl, patient_source};
use kvwatch_tests::metrics::Metrics;
use kvwatch_tests::{HANG, LookingWaker, eventually};

use super::address;

#[tokio::test(flavor = "multi_thread")]
async fn values_that_are_kept_need_no_etcd() {
    let mut cluster = Cluster::start(1);
    let endpoint = cluster.endpoints().remove(0);
    let client = Client::connect(address(&endpoint)).await;
    client.put("k/a", "1").await.unwrap();
    let source = patient_source([&endpoint]).prefix("k/").prev_value(true);
    let (hub, handle, driver) = source.cache(SourceCache::Values).connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let options = WatchOptions::new().prev_value(true);
    let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
    client.put("k/a", "2").await.unwrap();
    client.put("k/b", "1").await.unwrap();
    let _deleted = Etcdctl::new(&endpoint).run(&["del", "k/a"]);
    let mut prev = || {
        watcher
            .recv()
            .unwrap()
            .prev_value()
            .map(ToString::to_string)
    };
    assert_eq!(prev(), PrevValue::Value("1".to_owned()));
    assert_eq!(prev(), PrevValue::Absent);
    assert_eq!(prev(), PrevValue::Value("2".to_owned()));

    cluster.kill(0);
    for (selector, keys) in [(Selector::all(), vec!["k/b"]), ("k/a".into(), vec![])] {
        let (mirror, mut driver) = Mirror::watch(&hub, selector, handle.snapshot()).unwrap();
        let loaded = tokio::time::timeout(HANG, driver.step_async()).await;
        loaded.expect("etcd is not asked").unwrap();
        let view = mirror.view().unwrap();
        assert!(view.iter().map(|(key, _)| key).eq(keys));
        assert_eq!(view.revision(), hub.revision());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_without_keys_a_compaction_is_a_plain_lag() {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    client.put("k/a", "1").await.unwrap();
    let source = || {
        let source = patient_source(cluster.endpoints()).prefix("k/");
        source.cache(SourceCache::Nothing)
    };
    let audited = source().audit(Duration::from_secs(1)).connect().await;
    assert!(matches!(audited, Err(ConnectError::NothingToAudit)));

    let (hub, handle, driver) = source().connect().await.unwrap();
    let first = hub.revision() + 1;
    let mut watcher = hub.watch(Selector::all()).unwrap();
    client.put("k/a", "2").await.unwrap();
    let revision = client.put("k/b", "1").await.unwrap();
    let physical = true;
    let compact = CompactionRequest { revision, physical };
    client.kv().compact(compact).await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let Err(RecvError::Lagged(lagged)) = watcher.recv() else {
        panic!("events were lost");
    };
    let (last, reason) = (revision.cast_unsigned(), LagReason::Lost);
    assert_eq!((lagged.first, lagged.last), (first, last));
    assert_eq!((lagged.reason, lagged.heals), (reason, false));
    let next = client.put("k/a", "3").await.unwrap().cast_unsigned();
    assert_eq!(watcher.recv().unwrap().revision(), next);
    assert_eq!((handle.status().resyncs, handle.status().resets), (1, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn clean_a_replaced_history_ends_the_driver_or_is_made_up_for() {
    for action in [OnDivergence::End, OnDivergence::Resync] {
        let mut cluster = Cluster::start(1);
        let endpoint = cluster.endpoints().remove(0);
        let client = Client::connect(address(&endpoint)).await;
        client.put("k/a", "1").await.unwrap();
        let backup = cluster.save();
        let source = patient_source([&endpoint]).prefix("k/");
        let (hub, handle, driver) = source.on_divergence(action).connect().await.unwrap();
        let mut driving = pin!(driver.run());
        let mut events = hub.watch(Selector::all()).unwrap();
        let published = client.put("k/b", "2").await.unwrap().cast_unsigned();
        let event = tokio::select! {
            event = events.next() => event.unwrap().unwrap(),
            end = &mut driving => panic!("{end}"),
        };
        assert_eq!(event.revision(), published);

        // The driver does not run until the new history is later than what was published.
        cluster.restore(&backup);
        let client = Client::connect(address(&endpoint)).await;
        let mut last = 0;
        while last <= published + 1 {
            last = client.put("k/c", "3").await.unwrap().cast_unsigned();
        }
        if action == OnDivergence::End {
            let (woken, waker) = LookingWaker::pair(move || handle.status().state);
            let next = events.poll_next_unpin(&mut Context::from_waker(&waker));
            assert!(next.is_pending());
            let end = driving.await;
            let rewritten = SourceEnd::Diverged(Divergence::Rewritten {
                revision: published,
            });
            assert_eq!(end, rewritten);
            eventually("the watcher is woken", || {
                let state = woken.take_seen();
                state.is_some_and(|state| state == SourceState::Ended(end.clone()))
            });
            let end = events.next().await.unwrap().unwrap_err();
            assert_eq!(end, RecvError::Closed(EndReason::SourceReset));
            continue;
        }
        let mut next = async || {
            tokio::select! {
                event = events.next() => event.unwrap(),
                end = &mut driving => panic!("{end}"),
            }
        };
        let lag = next().await.unwrap_err();
        assert!(matches!(lag, RecvError::Lagged(lag) if lag.heals), "{lag}");
        let mut keys = Vec::new();
        for _ in 0..3 {
            let event = next().await.unwrap();
            assert_eq!(event.revision(), last);
            keys.push((
                event.key().to_string(),
                event.value().map(ToString::to_string),
            ));
        }
        keys.sort();
        let value = |value: &str| Some(value.to_owned());
        let expected = [("k/a", value("1")), ("k/b", None), ("k/c", value("3"))];
        assert_eq!(keys, expected.map(|(key, value)| (key.to_owned(), value)));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_says_how_fresh_its_hub_is() {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    let source = patient_source(cluster.endpoints()).prefix("k/");
    // A member that says no revision within this time is left, and the next watch repeats an event.
    let source = source.silence(Duration::from_secs(5));
    let (_hub, handle, driver) = source.connect().await.unwrap();
    assert_eq!(handle.status().fresh_as_of, None);
    let _driving = tokio::spawn(driver.run());
    client.put("k/a", "12345").await.unwrap();
    // Of this one the watch hears nothing, and this etcd does not say reliably where a quiet watch
    // is.
    client.put("other", "1").await.unwrap();
    let written = Instant::now();
    eventually("etcd has nothing later", || {
        let fresh_as_of = handle.status().fresh_as_of;
        fresh_as_of.is_some_and(|moment| moment > written)
    });
    let metrics = Metrics::of("test", || {
        metrics::describe();
        metrics::record(&handle, "test");
    });
    assert!(metrics.are_described());
    assert_eq!(metrics.gauge("kvwatch_source_live"), 1.0);
    assert_eq!(metrics.counter("kvwatch_source_events_total"), 1);
    assert_eq!(metrics.counter("kvwatch_source_bytes_total"), 8);
    assert!(metrics.gauge("kvwatch_source_staleness_seconds") < written.elapsed().as_secs_f64());
}
