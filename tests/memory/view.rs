//! The memory of a mirror's rows. One thread does all the work.

use kvwatch::mirror::View;
use kvwatch::{Builder, Change, Selector};

use crate::{ALONE, HEAP};

const ROWS: usize = 20_000;
/// For 64 bytes of key and value.
const MAX_BYTES_PER_ROW: usize = 190;

fn apply(view: &mut View, changes: impl Iterator<Item = Change>) {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    publisher.publish_transactions([(1, changes)]).unwrap();
    let _held = view.clone();
    watcher
        .recv_batch()
        .unwrap()
        .iter()
        .for_each(|event| view.apply(event));
}

#[test]
fn rows_stay_compact_through_updates_and_deletes() {
    let _alone = ALONE.lock();
    // Ascending, descending and scattered keys.
    for stride in [1, ROWS - 1, 7919] {
        let key = |nth: usize| format!("todos/{:06}", nth * stride % ROWS);
        let start = HEAP.allocated();
        let check = |view: &View, rows: usize| {
            let each = HEAP.allocated().saturating_sub(start) / rows;
            assert_eq!(view.len(), rows);
            assert!(
                each <= MAX_BYTES_PER_ROW,
                "{each} bytes for each of {rows} rows"
            );
        };
        let mut view = View::default();
        for step in [1, 3] {
            apply(
                &mut view,
                (0..ROWS)
                    .step_by(step)
                    .map(|nth| Change::put(key(nth), vec![0; 52])),
            );
            check(&view, ROWS);
        }
        let most = (0..ROWS).filter(|nth| nth % 5 != 0);
        apply(&mut view, most.map(|nth| Change::delete(key(nth))));
        check(&view, ROWS / 5);
    }
}
