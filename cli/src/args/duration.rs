//! Times as people type them.

use std::time::Duration;

/// Longer waits are mistakes, and could overflow the clock.
const LONGEST_WAIT: Duration = Duration::from_secs(86_400);

/// Parses numbers with units, such as `1.5s` or `1h 30min`. Returns `None` if the text is no time.
///
/// Only zero needs no unit, because `500` could mean seconds or milliseconds.
pub(crate) fn parse_any(text: &str) -> Result<Option<Duration>, String> {
    // To humantime, `5M` would be months.
    let text = text.trim().to_lowercase();
    match text.parse::<f64>() {
        Ok(0.0) => Ok(Some(Duration::ZERO)),
        Ok(number) if number > 0.0 && number.is_finite() => {
            Err(format!("add a unit: {number}ms or {number}s"))
        }
        _ => Ok(humantime::parse_duration(&text).ok()),
    }
}

/// Parses a time of up to a day.
pub(crate) fn parse(text: &str) -> Result<Duration, String> {
    let time = parse_any(text)?.filter(|time| *time <= LONGEST_WAIT);
    time.ok_or_else(|| "write a time up to 24h, such as 250ms, 1.5s or 2m".to_owned())
}

/// Parses a limit. People write zero for "no limit", which would have the opposite effect.
pub(crate) fn parse_positive(text: &str) -> Result<Duration, String> {
    match parse(text)? {
        Duration::ZERO => Err("write a time above zero, such as 30s or 24h".to_owned()),
        time => Ok(time),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_times_with_a_unit() {
        let times = [
            "0", "250ms", " 1.5 S", "2 min", "1d", "1m 30s", "5M", "30min", "1h30m",
        ]
        .map(parse);
        let millis = [
            0, 250, 1_500, 120_000, 86_400_000, 90_000, 300_000, 1_800_000, 5_400_000,
        ];
        assert_eq!(times, millis.map(|it| Ok(Duration::from_millis(it))));
        for text in ["", "5", "-1s", "s", "1,5s", "inf", "25h", "1m30", "1h-1s"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
