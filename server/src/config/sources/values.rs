//! Values that mean something else to etcd than to the server's flags.

use std::time::Duration;

use super::setting::{Origin, Setting};

/// etcd raises shorter progress intervals to this one.
const SHORTEST_PROGRESS: Duration = Duration::from_millis(100);

/// A smaller number in a file counts seconds. As nanoseconds, it would be less than a millisecond.
const LEAST_NANOSECONDS: i64 = 1_000_000;

/// Rewrites the value of one of etcd's settings for the server's flag. Returns a note for the log if the result
/// may surprise.
pub(super) fn translate(setting: &mut Setting) -> Option<String> {
    let number: i64 = setting.text().parse().ok()?;
    let mut note = None;
    let value = match setting.name.trim_start_matches("experimental-") {
        "quota-backend-bytes" if number < 0 => "0".to_owned(),
        "max-concurrent-streams" if number == 0 => u32::MAX.to_string(),
        "auth-token-ttl" if number == 0 => "300".to_owned(),
        "watch-progress-notify-interval" if number <= 0 => "0".to_owned(),
        // Go reads a duration in a file as an integer.
        "watch-progress-notify-interval"
            if setting.origin == Origin::File && number >= LEAST_NANOSECONDS =>
        {
            let interval = Duration::from_nanos(number.unsigned_abs());
            if interval < SHORTEST_PROGRESS {
                note = Some(format!(
                    "{} counts nanoseconds, and is raised to {SHORTEST_PROGRESS:?}: for seconds, write {number}s",
                    setting.place
                ));
            }
            format!("{}ns", interval.max(SHORTEST_PROGRESS).as_nanos())
        }
        _ => return None,
    };
    setting.value = Some(value.into());
    note
}
