//! A source whose cluster is replaced by an earlier backup of itself.

use std::time::Duration;

use kvwatch::mirror::{StateEvent, View};
use kvwatch::{EndReason, RecvError, Selector, WaitError};
use kvwatch_etcd::source::{SourceState, SyncError};
use kvwatch_tests::etcd::{Client, Cluster, Etcdctl, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};

use super::{address, repeats, restore, start};

/// The number of writes that a backup lacks, and that of the new writes which the source finds when it
/// comes back: fewer, as many, or more.
const WRITES: [(u64, u64); 6] = [(3, 1), (1, 2), (2, 2), (2, 9), (1, 0), (1, 1)];

#[tokio::test(flavor = "multi_thread")]
async fn ordered_a_read_behind_sync_is_of_the_history_that_etcd_has() {
    let mut set = start().await;
    let backup = set.cluster.save();
    let (mirror, driver) = set.handle.mirror(Selector::all()).unwrap();
    let _mirroring = tokio::spawn(driver.run());
    for _ in 0..3 {
        set.client.put("k/a", "lost").await.unwrap();
    }
    assert_eq!(mirror.sync().await.unwrap().get("k/a").unwrap(), "lost");

    restore(&mut set, &backup).await;
    eventually("etcd is away", || {
        matches!(set.handle.status().state, SourceState::Away { .. })
    });
    let (hub_synced, mirror_synced) = (set.handle.sync(), mirror.sync());
    let allowing = async {
        // By now both have begun.
        tokio::task::yield_now().await;
        set.link.cut().await;
    };
    let (hub_synced, mirror_synced, ()) = tokio::join!(hub_synced, mirror_synced, allowing);
    // The old hub has been at that revision, with another value.
    let Err(SyncError::Hub(WaitError::Closed { reason, .. })) = hub_synced else {
        panic!("{hub_synced:?}");
    };
    assert_eq!(reason, EndReason::SourceReset);
    assert_eq!(mirror_synced.unwrap().get("k/a").unwrap(), "first");
}

/// `RESTORES` raises the number of backups.
#[tokio::test(flavor = "multi_thread")]
async fn clean_a_restored_backup_ends_watchers_and_starts_a_new_hub() {
    let restores = repeats("RESTORES", 4);
    let mut cluster = Cluster::start(1);
    let endpoint = cluster.endpoints().remove(0);
    let mut client = Client::connect(address(&endpoint)).await;
    client.put("k/a", "first").await.unwrap();
    let mut link = Link::to(address(&endpoint)).await;
    let source = patient_source([link.url()]).prefix("k/");
    let source = source.backoff(Duration::ZERO, Duration::from_millis(100));
    let (mut hub, mut handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let (mirror, driver) = handle.mirror(Selector::all()).unwrap();
    let _mirroring = tokio::spawn(driver.run());
    let mut events = mirror.watch_state("k/a").unwrap();
    let mut state = View::default();
    for (round, (lost, new)) in (1..=restores).zip(WRITES.into_iter().cycle()) {
        let backup = cluster.save();
        let mut watcher = hub.watch(Selector::all()).unwrap();
        let mut revisions = Vec::new();
        for _ in 1..lost {
            revisions.push(client.put("k/b", "lost").await.unwrap());
        }
        // In every other round a delete is the last that the source knows of.
        if round % 2 == 0 {
            let _deleted = Etcdctl::new(&endpoint).run(&["del", "k/a"]);
            revisions.push(client.revision().await.unwrap());
        } else {
            revisions.push(client.put("k/a", "lost").await.unwrap());
        }
        for revision in revisions {
            assert_eq!(watcher.recv().unwrap().revision(), revision.cast_unsigned());
        }

        link.refuse().await;
        cluster.restore(&backup);
        client = Client::connect(address(&endpoint)).await;
        for _ in 0..new {
            client.put("k/c", "new").await.unwrap();
        }
        link.cut().await;
        let changed = tokio::time::timeout(HANG, handle.hub_changed()).await;
        let changed = changed.unwrap_or_else(|_| panic!("{lost} lost, {new} new"));
        assert_eq!(
            watcher.recv(),
            Err(RecvError::Closed(EndReason::SourceReset))
        );
        assert_ne!(changed.epoch(), hub.epoch());
        hub = changed;
        let value = round.to_string();
        client.put("k/a", &value).await.unwrap();
        eventually("the mirror follows the new hub", || {
            let view = mirror.view().expect("the last state stays");
            view.bookmark().epoch == hub.epoch() && view.get("k/a").unwrap() == &value
        });
        while state.bookmark().epoch != hub.epoch()
            || state.get("k/a") != Some(&value.clone().into())
        {
            let event = tokio::time::timeout(HANG, events.recv_async()).await;
            match event.expect("the state comes anew").unwrap() {
                StateEvent::State(view) => state = view,
                StateEvent::Change(event) => state.apply(event.as_ref()),
            }
        }
    }
    println!("{restores} restores, {} noticed", handle.status().resets);
    assert_eq!(handle.status().resets, restores);
}
