//! Times as people and etcd write them.

use std::time::Duration;

/// Parses a time such as `5m` or `1h30m`. A number without a unit counts these `seconds` each.
pub(crate) fn parse(text: &str, seconds: f64) -> Option<Duration> {
    // To humantime, `5M` would be months.
    let text = text.trim().to_lowercase();
    if let Ok(number) = text.parse::<f64>() {
        return Duration::try_from_secs_f64(number * seconds).ok();
    }
    humantime::parse_duration(&text).ok()
}

/// Parses the value of an option in seconds.
pub(crate) fn seconds(text: &str) -> Result<Duration, &'static str> {
    let time = parse(text, 1.0);
    time.ok_or("must be a number of seconds, such as 0.5, or a time, such as 1m30s")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_times_of_people_and_of_go() {
        for (text, seconds) in [
            ("5", 5.0),
            ("0.5", 0.5),
            (" 5S ", 5.0),
            ("1h30m", 5400.0),
            ("1h 30m", 5400.0),
            ("1.5h", 5400.0),
            ("250ms", 0.25),
            ("0s", 0.0),
            ("10m0s", 600.0),
            ("5M", 300.0),
            ("0.5h", 1800.0),
            ("1h0m0.5s", 3600.5),
            ("500000us", 0.5),
            ("500000\u{b5}s", 0.5),
            ("5000000000ns", 5.0),
        ] {
            let parsed = parse(text, 1.0);
            assert_eq!(parsed, Some(Duration::from_secs_f64(seconds)), "{text}");
        }
        for text in ["", "-1", "5 apples", "m", "5x", "1h30", "nan", "inf"] {
            assert_eq!(parse(text, 1.0), None, "{text}");
        }
        assert_eq!(parse("2", 3600.0), Some(Duration::from_secs(7200)));
    }
}
