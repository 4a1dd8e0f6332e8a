//! The sources that name a PostgreSQL database.

use std::path::Path;

/// The parameters with which a connection string of `key=value` pairs usually starts.
const FIRST_KEYS: [&str; 8] = [
    "dbname", "host", "hostaddr", "password", "port", "service", "sslmode", "user",
];

/// Precedes the name of a variable that holds the connection string, which keeps its password out of `ps`.
pub(crate) const FROM_VARIABLE: &str = "env:";

/// Returns the source if it is a connection string, or names a variable with one.
pub(crate) fn connection(source: &Path) -> Option<&str> {
    let text = source.to_str()?.trim();
    if text.starts_with(FROM_VARIABLE) {
        return (!source.exists()).then_some(text);
    }
    let lower = text.to_ascii_lowercase();
    let scheme = lower.split_once("://").map(|(scheme, _)| scheme);
    let is_url = scheme.is_some_and(|it| it.contains("postgres") || it == "postgis");
    let is_pair = |word: &str| {
        word.split_once('=')
            .is_some_and(|(key, _)| FIRST_KEYS.contains(&key))
    };
    let has_pairs = lower.replace(" =", "=").split([' ', ';']).any(is_pair);
    (is_url || has_pairs && scheme.is_none_or(|it| it.contains('=')) && !source.exists())
        .then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_connection_strings_from_other_sources() {
        for text in [
            "postgres://",
            " PostgreSQL+psycopg://a@b/c",
            "jdbc:postgresql://b/c",
            "application_name=x host = b password=a://b",
            "Host=b;Password=c",
        ] {
            assert!(connection(text.as_ref()).is_some(), "{text}");
        }
        for text in [
            "postgres.db",
            "year=2026/app.db",
            "http://postgres/?a host=b",
        ] {
            assert_eq!(connection(text.as_ref()), None, "{text}");
        }
    }
}
