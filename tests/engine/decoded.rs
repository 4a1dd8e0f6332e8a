//! Watchers that pass values through a function.

use kvwatch::{Builder, Change, PrevValue, Selector, WatchOptions, WatcherExt};
use kvwatch_tests::inline_engine;
use kvwatch_tests::shared::count_polls;

#[test]
fn exact_each_value_that_does_not_decode_is_named_in_its_place() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let decode = |_: &[u8], value: &[u8]| Some(serde_json::from_slice::<u64>(value));
    let mut numbers = hub.watch(Selector::all()).unwrap().decoded(decode);
    for number in 1..=10_000 {
        let value = if number % 100 == 0 {
            "{".to_owned()
        } else {
            number.to_string()
        };
        publisher
            .publish(Change::put(format!("{number}"), value))
            .unwrap();
    }
    for number in 1..=10_000 {
        let item = numbers.try_recv().unwrap();
        assert_eq!(item.event.revision(), number);
        match item.value.unwrap() {
            Ok(value) => assert_eq!(value, number),
            Err(_) => assert_eq!(number % 100, 0),
        }
    }
    assert!(numbers.try_recv().is_err());
}

#[test]
fn key_whose_value_stops_passing_is_reported_as_gone_once() {
    for has_prev in [true, false] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let options = WatchOptions::new().prev_value(has_prev);
        let watcher = hub.watch_with("k", options).unwrap();
        let mut on = watcher.decoded(|_, value| (value == b"on").then_some(()));
        let mut prev = PrevValue::Absent;
        let mut reported = Vec::new();
        let values = [
            Some("off"),
            Some("on"),
            Some("on"),
            Some("off"),
            Some("dim"),
            None,
            None,
        ];
        for value in values {
            let change = match value {
                Some(value) => Change::put("k", value),
                None => Change::delete("k"),
            };
            publisher.publish(change.with_prev_value(prev)).unwrap();
            prev = value.map_or(PrevValue::Absent, |value| PrevValue::Value(value.into()));
            if let Ok(item) = on.try_recv() {
                reported.push((item.event.revision(), item.value.is_some()));
            }
        }
        // Without previous values it cannot know.
        let (passed, gone) = (vec![(2, true), (3, true)], vec![(4, false)]);
        if has_prev {
            assert_eq!(reported, [passed, gone].concat());
        } else {
            let all = [
                (1, false),
                (2, true),
                (3, true),
                (4, false),
                (5, false),
                (6, false),
            ];
            assert_eq!(reported, [&all[..], &[(7, false)]].concat());
        }
    }
}

#[test]
fn isolated_poll_reads_one_step_of_the_history() {
    const STEPS: usize = 100;
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let _keeps_everything = hub.watch(Selector::all()).unwrap();
    for _ in 0..STEPS {
        let others = (0..255).map(|_| Change::put("other", ""));
        let off = Change::put("k", "off").with_prev_value(PrevValue::Absent);
        publisher.publish_transaction(others.chain([off])).unwrap();
    }
    publisher.publish(Change::put("k", "on")).unwrap();
    let options = WatchOptions::new().start_revision(1).prev_value(true);
    let watcher = hub.watch_with("k", options).unwrap();
    let mut on = watcher.decoded(|_, value| (value == b"on").then_some(()));
    let (received, polls) = count_polls(|cx| on.poll_recv(cx));
    assert!(received.unwrap().value.is_some());
    assert!(polls > STEPS / 8, "{polls} polls");
}

#[test]
fn isolated_poll_lets_other_tasks_run_while_no_value_passes() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let options = WatchOptions::new().prev_value(true);
    let watcher = hub.watch_with(Selector::all(), options).unwrap();
    let mut on = watcher.decoded(|_, value| (value == b"on").then_some(()));
    let mut publish = |values: &[&'static str]| {
        let new =
            |value: &&'static str| Change::put("k", *value).with_prev_value(PrevValue::Absent);
        publisher
            .publish_transaction(values.iter().map(new))
            .unwrap();
    };
    publish(&[&["off"; 10_000][..], &["on"]].concat());
    let (received, polls) = count_polls(|cx| on.poll_recv(cx));
    assert!(received.unwrap().value.is_some());
    assert!(polls > 5, "{polls} polls");
    // A receive that does not wait looks at all of them.
    publish(&[&["off"; 10_000][..], &["on"]].concat());
    assert!(on.try_recv().unwrap().value.is_some());
}
