//! Sizes as people type them.

/// Parses a number of bytes with an optional unit. As in `dd`, `M` and `MiB` count in 1,024s, and `MB` in 1,000s.
pub(crate) fn parse(text: &str) -> Result<usize, String> {
    let text = text.trim().to_ascii_lowercase();
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let factor = |(power, prefix)| match unit.strip_prefix(prefix)? {
        "" | "i" | "ib" => Some(1024_f64.powi(power)),
        "b" => Some(1000_f64.powi(power)),
        _ => None,
    };
    let factor = (0..).zip(["", "k", "m", "g", "t"]).find_map(factor);
    match (number.trim().parse::<f64>(), factor) {
        (Ok(number), Some(factor)) if (1.0..i64::MAX as f64).contains(&(number * factor)) => {
            Ok((number * factor) as usize)
        }
        _ => Err("write a size above zero, such as 500MB, 1.5G or 4GiB".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_decimal_and_binary_units() {
        let sizes = ["7", "7 B", "2k", "500MB", "64 MiB", "1.5G", "1Gi"].map(parse);
        let bytes = [7, 7, 2048, 500_000_000, 64 << 20, 3 << 29, 1 << 30];
        assert_eq!(sizes, bytes.map(Ok));
    }

    #[test]
    fn refuses_what_is_no_size() {
        for text in ["", "0", "-1G", "G", "1 parsec", "1,5G", "inf", "1e3"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
