//! The parameters of a request.

use std::borrow::Cow;
use std::fmt;
use std::time::Duration;

use kvwatch::{Bookmark, Selector, SelectorPart};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};

use super::digests::Have;

const MAX_SELECTORS: usize = 1_000;
const MIN_PROGRESS: Duration = Duration::from_millis(10);
const MAX_PROGRESS: Duration = Duration::from_secs(3_600);

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.');

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query {
    /// `None` stands for every key that the client may read.
    pub(crate) keys: Option<Selector>,
    pub(crate) after: Option<Bookmark>,
    /// The starts of the windows, from the `ready` of the client's last state.
    pub(crate) window: Option<String>,
    pub(crate) state: bool,
    pub(crate) prev: bool,
    pub(crate) progress: Option<Duration>,
    pub(crate) lineage: bool,
    pub(crate) barrier: Barrier,
    /// Set if the client wants the hub's name: that of a hub which is not older than the client's rows.
    pub(crate) hub: Option<String>,
    pub(crate) have: Have,
    /// Set if the client wants the types of columns: the tag of those that it has.
    pub(crate) types: Option<String>,
    /// Whether the client wants the keys that its lease announces, although it has selectors.
    pub(crate) wants_announced: bool,
}

/// When a request waits for all earlier commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Barrier {
    #[default]
    Never,
    /// Unless its bookmark has the server's epoch, or it names the server's hub.
    IfMoved,
    Always,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum QueryError {
    TooManySelectors,
    /// The start of the parameter, and the rule that it breaks.
    Parameter(String, &'static str),
}

impl fmt::Display for QueryError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooManySelectors => write!(
                f,
                "a request may have at most {MAX_SELECTORS} selectors: use prefixes or ranges"
            ),
            Self::Parameter(given, rule) => write!(f, "the parameter {given:?} is invalid: {rule}"),
        }
    }
}

impl Query {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, QueryError> {
        let mut query = Self::default();
        let mut selectors = Vec::new();
        let pairs = text.split(|&byte| byte == b'&');
        let mut pairs = pairs.filter(|pair| !pair.is_empty()).peekable();
        while let Some(pair) = pairs.next() {
            let invalid = |rule| {
                let start = String::from_utf8_lossy(&pair[..pair.len().min(100)]);
                QueryError::Parameter(start.into(), rule)
            };
            match split(pair) {
                (b"key", key) => selectors.push(Selector::exact(key)),
                (b"prefix", prefix) => selectors.push(Selector::prefix(prefix)),
                (b"from", start) => {
                    let end = pairs.next_if(|next| next.starts_with(b"to="));
                    selectors.push(match end.map(|end| split(end).1) {
                        Some(end) if start < end => Selector::range(start..end),
                        Some(_) => return Err(invalid("`to` must be above it")),
                        None => Selector::from_key(start),
                    });
                }
                (name, value) => query.set(name, &value).map_err(invalid)?,
            }
            if selectors.len() > MAX_SELECTORS {
                return Err(QueryError::TooManySelectors);
            }
        }
        query.keys = (!selectors.is_empty()).then(|| Selector::any(selectors));
        Ok(query)
    }

    /// Sets a parameter that is not a selector. The error is the rule that it breaks.
    fn set(&mut self, name: &[u8], value: &[u8]) -> Result<(), &'static str> {
        let value = String::from_utf8_lossy(value);
        let value = value.trim();
        let flag = || match value.to_ascii_lowercase().as_str() {
            "true" | "1" | "" => Ok(true),
            "false" | "0" => Ok(false),
            _ => Err("it must be true or false"),
        };
        match name {
            b"after" if value.is_empty() => self.after = None,
            b"after" => {
                let rule = "it must be the id of an event, such as 5eed-42";
                self.after = Some(value.parse().map_err(|_| rule)?);
            }
            b"window" => self.window = Some(value.to_owned()).filter(|starts| !starts.is_empty()),
            b"state" => self.state = flag()?,
            b"prev" => self.prev = flag()?,
            b"lineage" => self.lineage = flag()?,
            b"progress" => {
                let millis = value.parse().map_err(|_| "it must be in milliseconds")?;
                let interval = Duration::from_millis(millis);
                self.progress = Some(interval.clamp(MIN_PROGRESS, MAX_PROGRESS));
            }
            b"to" => return Err("it must follow `from` directly"),
            b"rows" => return Err("only `kvwatch serve` knows it, in the URL: use key or prefix"),
            b"_sync" if value == "moved" => self.barrier = Barrier::IfMoved,
            b"_sync" if flag() == Ok(true) => self.barrier = Barrier::Always,
            b"_hub" => self.hub = Some(value.to_owned()),
            b"_have" => {
                let rule = "it must be `ask`, or the digests of at most 20,000 runs";
                self.have = Have::parse(value).ok_or(rule)?;
            }
            b"_types" => self.types = Some(value.to_owned()),
            b"_keys" => self.wants_announced = flag() == Ok(true),
            [b'_', ..] => {}
            _ => {
                return Err(
                    "use key, prefix, from, to, after, state, prev, progress or lineage, or with `kvwatch serve` also rows \
                     or window",
                );
            }
        }
        Ok(())
    }
}

/// The name and the decoded value of a parameter.
fn split(pair: &[u8]) -> (&[u8], Cow<'_, [u8]>) {
    let mut halves = pair.splitn(2, |&byte| byte == b'=');
    let (name, value) = (halves.next().unwrap_or(pair), halves.next().unwrap_or(&[]));
    if !value.contains(&b'+') {
        return (name, percent_decode(value).into());
    }
    let space = |&byte| if byte == b'+' { b' ' } else { byte };
    let spaced: Vec<u8> = value.iter().map(space).collect();
    (name, percent_decode(&spaced).collect())
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let escaped = |key| percent_encode(key, ESCAPED);
        let parts = self.keys.iter().flat_map(Selector::parts);
        let selectors = parts.map(|part| match part {
            SelectorPart::Exact(key) => format!("key={}", escaped(key)),
            SelectorPart::Prefix(prefix) => format!("prefix={}", escaped(prefix)),
            SelectorPart::Range(from, to) => format!("from={}&to={}", escaped(from), escaped(to)),
            SelectorPart::FromKey(from) => format!("from={}", escaped(from)),
            _ => "prefix=".to_owned(),
        });
        let progress = self.progress.map(|it| it.min(MAX_PROGRESS).as_millis());
        let others = [
            self.after.map(|after| format!("after={after}")),
            progress.map(|millis| format!("progress={millis}")),
            self.state.then(|| "state=true".to_owned()),
            self.prev.then(|| "prev=true".to_owned()),
            self.lineage.then(|| "lineage=true".to_owned()),
            (self.barrier == Barrier::Always).then(|| "_sync=true".to_owned()),
        ];
        let pairs: Vec<String> = selectors.chain(others.into_iter().flatten()).collect();
        f.write_str(&pairs.join("&"))
    }
}

#[cfg(test)]
mod tests {
    use fastrand::Rng;

    use super::*;

    #[test]
    fn parses_what_it_prints() {
        let mut rng = Rng::with_seed(1);
        for _ in 0..500 {
            let mut selector = || {
                let key: Vec<u8> = (0..rng.usize(..4)).map(|_| rng.u8(..)).collect();
                match rng.u8(..4) {
                    0 => Selector::exact(key),
                    1 => Selector::prefix(key),
                    2 => Selector::from_key(key),
                    _ => Selector::range(key.clone()..[&key[..], b"+&="].concat()),
                }
            };
            let query = Query {
                keys: Some(Selector::any([selector(), selector()])),
                after: rng.bool().then(|| "5eed-42".parse().unwrap()),
                state: rng.bool(),
                prev: rng.bool(),
                progress: rng.bool().then_some(MIN_PROGRESS),
                lineage: rng.bool(),
                ..Query::default()
            };
            assert_eq!(Query::parse(query.to_string().as_bytes()), Ok(query));
        }
    }

    #[test]
    fn accepts_queries_as_people_type_them() {
        let query = Query::parse(b"key=a+b%2B&&state=TRUE&prev&after=&_=17").unwrap();
        assert_eq!(query.keys, Some(Selector::exact("a b+")));
        assert_eq!((query.state, query.prev, query.after), (true, true, None));
    }

    #[test]
    fn names_the_invalid_parameter() {
        for text in ["prefx=a", "to=b", "after=7", "state=yes", "progress=-1"] {
            let error = Query::parse(text.as_bytes()).unwrap_err();
            assert!(error.to_string().contains(text), "{error}");
        }
        assert!(Query::parse(b"from=b&to=a").is_err());
    }
}
