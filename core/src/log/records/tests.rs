use super::*;

fn changes() -> Vec<(Revision, Change)> {
    let short = |byte: u8| Bytes::from(vec![byte; MAX_COPIED]);
    let long = |byte: u8| Bytes::from(vec![byte; MAX_COPIED + 1]);
    let prev = |value| PrevValue::Value(value);
    vec![
        (1, Change::put("", "")),
        (2, Change::put("k", short(1)).with_prev_value(prev(long(2)))),
        (
            2,
            Change::delete(long(3)).with_prev_value(PrevValue::Absent),
        ),
        (
            5,
            Change::put(short(4), long(5)).with_prev_value(prev(short(6))),
        ),
    ]
}

fn read(records: &Records) -> Vec<(Revision, Change)> {
    let read = |(record, change): (&Record, Change)| {
        assert_eq!(change.kind(), record.kind());
        assert_eq!(change.key, records.key(record));
        assert_eq!(change.value.as_deref(), records.value(record));
        (record.revision, change)
    };
    records.iter().zip(records.changes()).map(read).collect()
}

#[test]
fn changes_read_back_as_pushed_whether_copied_or_shared() {
    let records: Records = changes().into_iter().collect();
    assert_eq!(read(&records), changes());
    let mut copies = Records::default();
    for record in records.iter() {
        copies.push_from(&records, record);
    }
    assert_eq!(read(&copies), changes());
    let (mut left, mut moved) = (records, Records::default());
    for nth in 0..left.len() {
        moved.move_from(&mut left, nth);
    }
    assert_eq!(read(&moved), changes());
    assert!(left.shared.0.iter().all(Bytes::is_empty));
    let costs: usize = copies.iter().map(|record| copies.bytes_of(record)).sum();
    assert_eq!(costs, copies.total_bytes());
    assert_eq!(costs, 4 * 32 + 1 + 3 * MAX_COPIED + 3 * (MAX_COPIED + 1));
}

#[test]
fn bytes_of_a_part_are_the_sum_of_its_records_and_transactions_end_with_their_revision() {
    let shared: Records = changes().into_iter().collect();
    let copied = changes().into_iter().filter(|(revision, _)| *revision == 1);
    let copied = copied.cycle().take(3).chain([(2, Change::delete("key"))]);
    for records in [shared, copied.collect()] {
        for end in 0..=records.len() {
            for start in 0..=end {
                let own = records[start..end].iter().map(|it| records.bytes_of(it));
                assert_eq!(
                    records.bytes_in(start..end),
                    own.sum::<usize>(),
                    "{start}..{end}"
                );
            }
        }
    }
    let records: Records = changes().into_iter().collect();
    let ends = [0, 1, 2, 3, 4, 9].map(|nth| records.transaction_end(nth));
    assert_eq!(ends, [1, 3, 3, 4, 4, 4]);
}

#[test]
fn taken_records_hold_at_most_a_third_more_memory_than_they_need() {
    let mut records = Records::with_capacity(4, 0);
    for count in [1, 4, 9, 1, 4] {
        let changes: Vec<_> = changes().into_iter().cycle().take(count).collect();
        for (revision, change) in &changes {
            records.push(*revision, change);
        }
        let taken = if records.are_few(4) {
            let mut copy = Records::default();
            records.copy_out(&mut copy);
            copy
        } else {
            records.take(Records::with_capacity(4, 0))
        };
        assert_eq!(read(&taken), changes);
        assert!(taken.list.len() * 4 >= taken.list.capacity() * 3);
        assert!(taken.bytes.len() * 4 >= taken.bytes.capacity() * 3);
        assert!(records.is_empty() && records.total_bytes() == 0 && records.capacity() == 4);
    }
}

#[test]
fn cleared_records_count_no_events_and_no_bytes() {
    let mut records: Records = changes().into_iter().collect();
    records.clear();
    assert_eq!((records.len(), records.total_bytes()), (0, 0));
}

#[test]
fn appended_records_follow_the_others_and_read_as_before() {
    let all = changes();
    for split in 0..=all.len() {
        let (first, rest) = all.split_at(split);
        let mut records: Records = first.iter().cloned().collect();
        let mut behind: Records = rest.iter().cloned().collect();
        records.append(&mut behind);
        assert_eq!(read(&records), all);
        let whole: Records = all.iter().cloned().collect();
        assert_eq!(records.total_bytes(), whole.total_bytes());
    }
}

#[test]
fn spans_end_where_the_key_or_the_kind_changes() {
    let changes = [
        Change::put("k", "1"),
        Change::put("k", "2"),
        Change::delete("k"),
        Change::put("j", "1"),
    ];
    let mut records: Records = (1..).zip(changes).collect();
    for in_advance in [false, true] {
        if in_advance {
            records.find_spans();
        }
        let spans = |skip| records.spans(skip).collect::<Vec<_>>();
        assert_eq!(spans(0), [0..2, 2..3, 3..4]);
        assert_eq!(spans(1), [1..2, 2..3, 3..4]);
        assert_eq!(spans(2), [2..3, 3..4]);
        assert_eq!(spans(4), []);
    }
}
