//! The memory of a crowd: its parts of transactions, and the indexes that its resumes build.

use kvwatch::{Builder, Change, Filter, Selector, WatchOptions, Watcher};
use kvwatch_tests::{HANG, Rng};

use crate::{ALONE, HEAP};

const CHANGES: usize = 30_000;

/// A transaction whose changes have the prefix `wanted/` or `other/`.
fn transaction(is_wanted: fn(usize) -> bool) -> impl Iterator<Item = Change> {
    (0..CHANGES).map(move |nth| {
        let prefix = if is_wanted(nth) { "wanted" } else { "other" };
        Change::put(format!("{prefix}/{nth:08}"), vec![0; 64])
    })
}

/// The bytes that are allocated while each watcher holds its part of the transaction.
fn held_bytes(watchers: usize, is_wanted: fn(usize) -> bool, resumes: bool) -> usize {
    let start = HEAP.allocated();
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let watch = |nth: usize| {
        // Neighbours differ, so sharing cannot depend on the order of dispatching.
        let (selector, filter) = match nth % 4 {
            0 => (Selector::prefix("wanted/"), Filter::All),
            1 => (Selector::prefix("wanted/"), Filter::Puts),
            _ => {
                let last = Selector::exact(format!("other/{:08}", CHANGES - 1 - nth % 2));
                (
                    Selector::any([Selector::prefix("wanted/"), last]),
                    Filter::All,
                )
            }
        };
        let options = WatchOptions::new().start_revision(1).filter(filter);
        hub.watch_with(selector, options).unwrap()
    };
    let crowd = || Vec::from_iter((0..watchers).map(watch));
    let live = (!resumes).then(crowd);
    publisher
        .publish_transaction(transaction(is_wanted))
        .unwrap();
    publisher.flush(HANG).unwrap();
    let mut crowd: Vec<Watcher> = live.unwrap_or_else(crowd);
    let wanted = (0..CHANGES).filter(|nth| is_wanted(*nth)).count();
    for (nth, watcher) in crowd.iter_mut().enumerate() {
        assert_eq!(watcher.try_recv().unwrap().key(), b"wanted/00000000");
        assert_eq!(watcher.len() + 1, wanted + usize::from(nth % 4 > 1));
    }
    HEAP.allocated().saturating_sub(start)
}

fn assert_shared(resumes: bool) {
    let _alone = ALONE.lock();
    let parts: [fn(usize) -> bool; 5] = [
        |nth| nth < CHANGES / 10,
        |nth| nth < CHANGES / 4,
        |nth| nth % 10 == 0,
        |nth| nth % 4 == 0,
        |nth| nth % 5 < 3,
    ];
    for (nth, is_wanted) in parts.into_iter().enumerate() {
        let [few, many] = [4, 200].map(|watchers| held_bytes(watchers, is_wanted, resumes));
        assert!(many < few * 5 / 4, "part {nth}: {few} and {many} bytes");
    }
}

#[test]
fn bounded_live_watchers_share_one_copy() {
    assert_shared(false);
}

#[test]
fn bounded_resumed_watchers_share_one_copy() {
    assert_shared(true);
}

/// The bytes that are allocated while 300 watchers each hold `shared` rows of one commit, and one row of their own.
fn held_by_different_watchers(shared: usize, resumes: bool) -> usize {
    const WATCHERS: usize = 300;
    let before = HEAP.allocated();
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let watch = |nth: usize| {
        let keys = Selector::any([
            Selector::prefix("shared/"),
            Selector::exact(format!("own/{nth}")),
        ]);
        hub.watch_with(keys, WatchOptions::new().start_revision(1))
            .unwrap()
    };
    let crowd = || Vec::from_iter((0..WATCHERS).map(watch));
    let live = (!resumes).then(crowd);
    let shared_keys = (0..shared).map(|nth| format!("shared/{nth}"));
    let keys = shared_keys.chain((0..CHANGES / 3).map(|nth| format!("own/{nth}")));
    let changes = keys.map(|key| Change::put(key, vec![0; 400]));
    publisher.publish_transaction(changes).unwrap();
    publisher.flush(HANG).unwrap();
    let mut crowd: Vec<Watcher> = live.unwrap_or_else(crowd);
    for watcher in &mut crowd {
        watcher.try_recv().unwrap();
    }
    HEAP.allocated().saturating_sub(before)
}

#[test]
fn bounded_different_watchers_do_not_multiply_a_commit() {
    let _alone = ALONE.lock();
    for resumes in [false, true] {
        let commit = held_by_different_watchers(1, resumes);
        for shared in [100, 250, 300, 1_000] {
            let held = held_by_different_watchers(shared, resumes);
            assert!(held < 3 * commit, "{shared}: {held} and {commit} bytes");
        }
    }
}

/// Neither commit fits into the history, so a watcher that overflowed would get a lag.
#[test]
fn reliable_short_runs_of_large_commits_fit() {
    let _alone = ALONE.lock();
    let (mut publisher, hub, _dispatcher) = Builder::new().history_events(8_192).build().unwrap();
    let watch = |nth| {
        Selector::any([
            Selector::prefix("wanted/"),
            Selector::exact(format!("other/{nth:08}")),
        ])
    };
    let mut crowd = Vec::from_iter((100..600).map(|nth| hub.watch(watch(nth)).unwrap()));
    for _ in 0..2 {
        publisher
            .publish_transaction(transaction(|nth| nth < 100))
            .unwrap();
    }
    publisher.publish(Change::delete("unrelated")).unwrap();
    publisher.flush(HANG).unwrap();
    for watcher in &mut crowd {
        assert_eq!(watcher.try_iter().map(Result::unwrap).count(), 202);
    }
}

#[test]
fn bounded_matching_allocates_no_list_per_watcher() {
    let _alone = ALONE.lock();
    let [few, many] = [2, 200].map(|watchers| {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let watch = |_| hub.watch(Selector::prefix("wanted/")).unwrap();
        let _crowd = Vec::from_iter((0..watchers).map(watch));
        let start = HEAP.total_allocated();
        publisher
            .publish_transaction(transaction(|nth| nth % 2 == 0))
            .unwrap();
        publisher.flush(HANG).unwrap();
        HEAP.total_allocated() - start
    });
    assert!(many < few + 200 * 256, "{few} and {many} bytes");
}

/// The bytes that stalled watchers of ten keys hold. Watchers of one key do not register one after the other.
fn held_by_stalled_watchers(watchers: usize, watch: fn(String) -> (Selector, Filter)) -> usize {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let crowd = (0..watchers).map(|nth| {
        let (selector, filter) = watch((nth % 10).to_string());
        hub.watch_with(selector, WatchOptions::new().filter(filter))
    });
    let crowd = Vec::from_iter(crowd.map(Result::unwrap));
    let start = HEAP.allocated();
    for chunk in 0..12 {
        let entries = (1..=200).map(|nth| {
            let change = Change::put((nth % 10).to_string(), vec![0; 400]);
            (chunk * 200 + nth, [change])
        });
        publisher.publish_transactions(entries).unwrap();
    }
    publisher.flush(HANG).unwrap();
    assert!(crowd.iter().all(|watcher| watcher.len() == 240));
    HEAP.allocated().saturating_sub(start)
}

#[test]
fn bounded_watchers_share_lists_of_small_segments() {
    let _alone = ALONE.lock();
    let watches: [fn(String) -> (Selector, Filter); 3] = [
        |key| (Selector::exact(key), Filter::All),
        |key| (Selector::prefix(key), Filter::Puts),
        |key| {
            let keys = [Selector::exact(key), Selector::exact("quiet")];
            (Selector::any(keys), Filter::All)
        },
    ];
    for (nth, watch) in watches.into_iter().enumerate() {
        let [few, many] = [10, 1_010].map(|watchers| held_by_stalled_watchers(watchers, watch));
        // The twelve runs of a watcher take about 430 bytes. Its own lists would take another 380, and its copies 70,000.
        assert!(many < few + 1_000 * 600, "{nth}: {few} and {many} bytes");
    }
}

#[test]
fn bounded_small_part_keeps_no_whole_transaction() {
    let _alone = ALONE.lock();
    let (mut publisher, hub, _dispatcher) = Builder::new().history_events(1).build().unwrap();
    let options = WatchOptions::new().start_revision(1);
    let watch = || {
        hub.watch_with(Selector::prefix("wanted/"), options.clone())
            .unwrap()
    };
    let start = HEAP.allocated();
    let live = [watch(), watch()];
    publisher
        .publish_transaction(transaction(|nth| nth % 100 == 0))
        .unwrap();
    publisher.flush(HANG).unwrap();
    let whole = hub.stats().history.bytes;
    // A watcher that gets no copy must leave the budget to the others.
    let mut of_everything = hub.watch_with(Selector::all(), options.clone()).unwrap();
    of_everything.try_recv().unwrap();
    let mut crowd = [live, [watch(), watch()]];
    for watcher in crowd.as_flattened_mut() {
        watcher.try_recv().unwrap();
    }
    drop(of_everything);
    // This removes the transaction from the history.
    publisher.publish(Change::put("other", "")).unwrap();
    publisher.flush(HANG).unwrap();
    let held = HEAP.allocated().saturating_sub(start);
    assert!(held < whole / 4, "{held} of {whole} bytes");
}

#[test]
fn bounded_stalled_watcher_keeps_no_lists_of_others() {
    let _alone = ALONE.lock();
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let changes = transaction(|nth| nth % 2 == 0);
    publisher.publish_transaction(changes).unwrap();
    publisher.flush(HANG).unwrap();
    let resume = |end: usize| {
        let keys = Selector::range("wanted/".to_owned()..format!("wanted/{end:08}"));
        let options = WatchOptions::new().start_revision(1);
        let mut watcher = hub.watch_with(keys, options).unwrap();
        watcher.try_recv().unwrap();
        watcher
    };
    let _stalled = resume(20);
    // These resumes build the indexes.
    (0..50).for_each(|_| drop(resume(CHANGES)));
    let start = HEAP.allocated();
    let crowd = Vec::from_iter((0..100).map(|nth| resume(CHANGES - 2 * nth)));
    let of_crowd = HEAP.allocated() - start;
    drop(crowd);
    let held = HEAP.allocated().saturating_sub(start);
    assert!(held < of_crowd / 10, "{held} of {of_crowd} bytes");
}

#[test]
fn bounded_history_counts_its_indexes() {
    const LIMIT: usize = 1 << 20;
    let _alone = ALONE.lock();
    let (mut publisher, hub, _dispatcher) = Builder::new().history_bytes(LIMIT).build().unwrap();
    for _ in 0..300 {
        let changes = (0..100).map(|nth| Change::put(format!("key/{nth}"), "value"));
        publisher.publish_transaction(changes).unwrap();
        publisher.flush(HANG).unwrap();
    }
    let history = hub.stats().history;
    let options = WatchOptions::new().start_revision(history.oldest);
    let start = HEAP.allocated();
    for selector in [Selector::exact("quiet"), Selector::prefix("quiet")] {
        for _ in 0..20 {
            let mut watcher = hub.watch_with(&selector, options.clone()).unwrap();
            assert!(watcher.try_recv().is_err());
        }
    }
    let indexes = HEAP.allocated() - start;
    assert!(indexes > 4 * history.events, "{indexes} bytes");
    assert!(history.bytes + indexes <= LIMIT, "{history:?}, {indexes}");
}

/// The bytes that are allocated while paused users hold the changes of their own 5 of 30 teams.
fn bytes_of_paused_users(users: usize) -> usize {
    let start = HEAP.allocated();
    let mut rng = Rng::new(1);
    let mut team = || format!("team/{:02}/", rng.next_below(30));
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let watchers: Vec<_> = (0..users)
        .map(|_| Selector::any((0..5).map(|_| Selector::prefix(team()))))
        .map(|teams| hub.watch(teams).unwrap())
        .collect();
    for _ in 0..120 {
        let changes = (0..16).map(|row| Change::put(format!("{}{row}", team()), vec![0; 400]));
        publisher.publish_transaction(changes).unwrap();
    }
    assert!(watchers.iter().all(|watcher| watcher.len() > 50));
    HEAP.allocated() - start
}

#[test]
fn paused_crowd_shares_small_transactions() {
    let _alone = ALONE.lock();
    let per_user = bytes_of_paused_users(1_000) / 1_000;
    // If each user copied its part of each transaction, it would take over 30 KiB.
    assert!(per_user < 16 * 1024, "{per_user} bytes");
}
