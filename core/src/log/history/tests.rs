use super::*;
use crate::change::Change;
use crate::log::gap::Repair;
use crate::log::records::Records;
use crate::tests::next_random;

fn segment(revisions: &[Revision]) -> Segment {
    let changes = revisions
        .iter()
        .map(|&revision| (revision, Change::put("k", "v")));
    Segment::new(0, changes.collect())
}

fn removed(first: Revision, last: Revision) -> Lagged {
    Lagged {
        first,
        last,
        reason: LagReason::Removed,
        heals: false,
    }
}

fn dropped(first: Revision, last: Revision) -> Lagged {
    Lagged {
        reason: LagReason::Dropped,
        ..removed(first, last)
    }
}

/// Revisions that can be read from `next` on, lags as their ends.
fn read_all(history: &History, mut next: Revision) -> Vec<Result<Revision, Lagged>> {
    let mut cursor = 0;
    let mut seen = Vec::new();
    loop {
        match history.read(next, &mut cursor) {
            HistoryRead::Head(_) => return seen,
            HistoryRead::Missing(lagged) => {
                seen.push(Err(lagged));
                next = lagged.last + 1;
            }
            HistoryRead::Repaired(gap) => {
                seen.push(Err(gap.lag_for(Filter::All, next)));
                next = gap.last() + 1;
            }
            HistoryRead::Segments(segments, skip) => {
                next = segments[segments.len() - 1].last() + 1;
                let records = segments.iter().flat_map(|s| s.records.iter());
                seen.extend(records.skip(skip).map(|r| Ok(r.revision)));
            }
        }
    }
}

#[test]
fn history_is_bounded_exactly_and_by_whole_transactions() {
    let mut history = History::new(4, usize::MAX, 0);
    let mut retired = Vec::new();
    history.append(Some(&segment(&[1, 2, 2, 3])), 3, &mut retired);
    assert_eq!((history.events(), history.floor()), (4, 1));
    history.append(Some(&segment(&[4])), 4, &mut retired);
    assert_eq!((history.events(), history.floor()), (4, 2));
    history.append(Some(&segment(&[5])), 5, &mut retired);
    assert_eq!((history.events(), history.floor()), (3, 3));
    assert_eq!(read_all(&history, 3), [Ok(3), Ok(4), Ok(5)]);
    assert_eq!(
        read_all(&history, 1)[0],
        Err(removed(1, 2)),
        "the removed revisions are named"
    );
    assert!(
        retired.is_empty(),
        "a segment is retired with its last record"
    );
    history.append(Some(&segment(&[6, 7])), 7, &mut retired);
    assert_eq!((history.events(), history.floor()), (4, 4));
    assert_eq!(retired.len(), 1);
}

/// Segments and transactions of many sizes, beside a list from which one transaction after the other
/// is removed.
#[test]
fn history_keeps_what_a_list_of_transactions_would() {
    let mut state = 7;
    let mut below = |bound: u64| (next_random(&mut state) % bound) as usize;
    for (max_events, max_bytes) in [(1, usize::MAX), (50, 9_000), (usize::MAX, 9_000), (64, 0)] {
        let mut history = History::new(max_events, max_bytes, 0);
        let mut kept: VecDeque<(Revision, usize, usize)> = VecDeque::new();
        let mut revision = 0;
        for _ in 0..500 {
            let mut records = Records::default();
            for _ in 0..=below(20) {
                revision += 1;
                let before = records.total_bytes();
                let events = 1 + below(4) * below(4);
                for _ in 0..events {
                    // One value in ten is too long to be copied.
                    let length = if below(10) == 0 { 600 } else { 20 };
                    records.push(revision, &Change::put("k", vec![0; length]));
                }
                kept.push_back((revision, events, records.total_bytes() - before));
            }
            let retired = &mut Vec::new();
            history.append(Some(&Segment::new(0, records)), revision, retired);
            let sums = |kept: &VecDeque<(Revision, usize, usize)>| {
                kept.iter()
                    .fold((0, 0), |sum, it| (sum.0 + it.1, sum.1 + it.2))
            };
            while kept.len() > 1 && (sums(&kept).0 > max_events || sums(&kept).1 > max_bytes) {
                kept.pop_front();
            }
            assert_eq!((history.events(), history.bytes()), sums(&kept));
            assert_eq!(history.floor(), kept[0].0);
        }
    }
}

#[test]
fn newest_transaction_is_kept_however_large() {
    let mut history = History::new(2, 1, 0);
    let mut retired = Vec::new();
    history.append(Some(&segment(&[1])), 1, &mut retired);
    history.append(Some(&segment(&[2, 3, 3, 3])), 3, &mut retired);
    assert_eq!(read_all(&history, 3), [Ok(3), Ok(3), Ok(3)]);
    assert_eq!((history.events(), history.floor()), (3, 3));
}

#[test]
fn history_of_zero_events_keeps_only_the_head() {
    let mut history = History::new(0, usize::MAX, 7);
    history.append(Some(&segment(&[8, 9])), 9, &mut Vec::new());
    assert_eq!(read_all(&history, 8), [Err(removed(8, 9))]);
    assert_eq!((history.head(), history.floor()), (9, 10));
    history.append_gap(&gap(10, 12), &mut Vec::new());
    history.append(None, 13, &mut Vec::new());
    let missing = [removed(8, 9), dropped(10, 12), removed(13, 13)];
    assert_eq!(read_all(&history, 8), missing.map(Err));
}

#[test]
fn reliable_gaps_are_merged_and_reported_to_every_reader_that_crosses_them() {
    let mut history = History::new(3, usize::MAX, 0);
    let mut retired = Vec::new();
    history.append(Some(&segment(&[1])), 1, &mut retired);
    history.append_gap(&gap(2, 3), &mut Vec::new());
    history.append_gap(&gap(4, 6), &mut Vec::new());
    history.append(Some(&segment(&[7])), 7, &mut retired);
    let lag = |first| Err(dropped(first, 6));
    assert_eq!(read_all(&history, 1), [Ok(1), lag(2), Ok(7)]);
    assert_eq!(read_all(&history, 5), [lag(5), Ok(7)]);
    assert_eq!(read_all(&history, 7), [Ok(7)]);
    history.append(Some(&segment(&[8, 9, 10])), 10, &mut retired);
    assert_eq!((history.events(), history.floor()), (3, 8));
}

#[test]
fn compaction_cuts_inside_a_segment_and_below_a_future_floor() {
    let mut history = History::new(100, usize::MAX, 0);
    let mut retired = Vec::new();
    history.append(Some(&segment(&[1, 2, 3])), 3, &mut retired);
    history.compact(3, &mut retired);
    assert_eq!((history.events(), history.floor()), (1, 3));
    history.compact(6, &mut retired);
    history.append(Some(&segment(&[4, 5, 6, 7])), 7, &mut retired);
    assert_eq!((history.events(), history.floor()), (2, 6));
    assert_eq!(read_all(&history, 6), [Ok(6), Ok(7)]);
}

/// A resync from `first` to `revision`, which has two changes.
fn resync(first: Revision, revision: Revision) -> Gap {
    Gap::new(first..=revision, LagReason::Lost, Repair::Difference)
        .with_events(Some(segment(&[revision, revision])))
}

fn gap(first: Revision, last: Revision) -> Gap {
    Gap::new(first..=last, LagReason::Dropped, Repair::None)
}

fn lost(first: Revision, last: Revision, heals: bool) -> Lagged {
    Lagged {
        reason: LagReason::Lost,
        heals,
        ..removed(first, last)
    }
}

#[test]
fn resync_is_one_unit_for_readers_bounds_and_compaction() {
    let mut history = History::new(4, usize::MAX, 0);
    let mut retired = Vec::new();
    history.append(Some(&segment(&[1, 2])), 2, &mut retired);
    history.append_gap(&resync(3, 9), &mut retired);
    assert_eq!((history.events(), history.head()), (4, 9));
    let healed = Err(lost(3, 8, true));
    assert_eq!(read_all(&history, 2), [Ok(2), healed]);
    assert_eq!(read_all(&history, 9), [Err(lost(9, 9, false))]);
    let starts = [2, 3, 4, 9, 10].map(|start| history.oldest_start(start));
    assert_eq!(
        starts,
        [(2, true), (3, true), (10, false), (10, false), (10, true)]
    );
    // Its events are removed together with the gap.
    history.append(Some(&segment(&[10, 11, 12])), 12, &mut retired);
    assert_eq!((history.events(), history.floor()), (3, 10));
    history.append_gap(&resync(13, 20), &mut retired);
    history.compact(14, &mut retired);
    assert_eq!((history.events(), history.floor()), (0, 21));
    // Compacted before it came, and without a history.
    history.compact(25, &mut retired);
    history.append_gap(&resync(21, 30), &mut retired);
    assert_eq!((history.events(), history.floor()), (0, 31));
    let mut none = History::new(0, usize::MAX, 0);
    let mut gap = resync(1, 5);
    gap.forget_difference();
    none.append_gap(&gap, &mut retired);
    assert_eq!(read_all(&none, 1), [Err(lost(1, 5, false))]);
}

#[test]
fn no_watch_starts_within_a_gap_and_the_floor_is_never_there() {
    let mut history = History::new(4, usize::MAX, 0);
    let mut retired = Vec::new();
    history.append_gap(&gap(1, 5), &mut Vec::new());
    let starts = [1, 2, 5, 6].map(|start| history.oldest_start(start).0);
    assert_eq!(starts, [1, 6, 6, 6]);
    history.compact(3, &mut retired);
    assert_eq!(history.floor(), 6);
    history.compact(8, &mut retired);
    history.append_gap(&gap(6, 9), &mut Vec::new());
    assert_eq!(history.floor(), 10);
}

#[test]
fn history_is_bounded_by_age_to_a_small_fraction_of_it() {
    let max_age = Duration::from_secs(64);
    let start = Instant::now();
    let mut history = History::new(usize::MAX, usize::MAX, 0);
    let mut retired = Vec::new();
    let mut append = |revision: Revision, seconds: f64| {
        history.append(Some(&segment(&[revision])), revision, &mut retired);
        let now = start + Duration::from_secs_f64(seconds);
        history.expire(now, max_age, &mut retired);
        history.floor()
    };
    for revision in 1..=1000 {
        let seconds = revision as f64 / 10.0;
        let floor = append(revision, seconds);
        let oldest = (floor as f64) / 10.0;
        assert!(seconds - oldest <= 65.1, "{revision} {floor}");
        assert!(floor == 1 || seconds - oldest >= 63.8, "{revision} {floor}");
    }
    assert_eq!(append(1001, 500.0), 1001, "the newest one always stays");
}
