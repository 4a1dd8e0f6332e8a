//! Events and refusals in the words of the expected files.

use kvwatch::{Event, PrevValue, WatchError};

pub(crate) fn event(event: &Event) -> String {
    let quoted = |bytes: &[u8]| format!("<{}>", bytes.escape_ascii()).replace("\\\"", "\"");
    let value = event
        .value()
        .map_or("deleted".into(), |value| quoted(value));
    let before = match event.prev_value() {
        PrevValue::Value(value) => quoted(value),
        PrevValue::Absent => "absent".into(),
        PrevValue::Unavailable => "unknown".into(),
    };
    let (revision, key) = (event.revision(), quoted(event.key()));
    format!("{revision} {key} = {value} was {before}")
}

pub(crate) fn refusal(error: WatchError) -> String {
    match error {
        WatchError::Compacted { oldest, .. } => format!("compacted, oldest {oldest}"),
        WatchError::RolledBack { kept, .. } => format!("rolled back to {kept}"),
        WatchError::OtherEpoch { .. } => "other epoch".into(),
        other => other.to_string(),
    }
}
