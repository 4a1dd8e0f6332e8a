//! The last dead letter of each key, as a hash. `--incremental` offers a refused row again at each comparison.
//!
//! Any doubt makes it forget, because a repeated letter costs only space.

use std::collections::HashMap;
use std::fs::File;
use std::hash::Hash;
use std::io::{self, BufRead, BufReader, Read as _, Seek as _};
use std::time::SystemTime;

use serde::Deserialize;
use serde_json::value::RawValue;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

/// These bound the memory. Further keys and longer lines are unknown.
const MOST_KEYS: usize = 400_000;
const LONGEST_LINE: u64 = 64 << 20;

pub(super) struct Latest {
    rows: HashMap<u128, u128>,
    hasher: SipHasher13,
    /// The file as this process has left it. `None` until it is read.
    stamp: Option<Stamp>,
    /// Whether a letter counts only with its `commit`.
    has_commits: bool,
}

#[derive(PartialEq, Eq)]
struct Stamp {
    length: u64,
    created: Option<SystemTime>,
    modified: Option<SystemTime>,
}

impl Stamp {
    fn read(file: &File) -> io::Result<Self> {
        let found = file.metadata()?;
        Ok(Self {
            length: found.len(),
            created: found.created().ok(),
            modified: found.modified().ok(),
        })
    }
}

/// Values stay text, so that no digit is lost.
#[derive(Deserialize)]
struct Line<'a> {
    r#type: &'a str,
    key: Option<String>,
    key64: Option<String>,
    row: Option<&'a RawValue>,
    value: Option<&'a RawValue>,
    value64: Option<&'a RawValue>,
}

impl Latest {
    /// Returns `None` without a random key for the hashes.
    pub(super) fn new(has_commits: bool) -> Option<Self> {
        let mut key = [0; 16];
        getrandom::fill(&mut key).ok()?;
        Some(Self {
            rows: HashMap::new(),
            hasher: SipHasher13::new_with_key(&key),
            stamp: None,
            has_commits,
        })
    }

    /// Whether the last line of this key in the locked file has the same row, or both are deletes. Only the first call reads it.
    pub(super) fn repeats(&mut self, line: &[u8], mut file: &File) -> io::Result<bool> {
        let stamp = Stamp::read(file)?;
        if self.stamp.as_ref() != Some(&stamp) {
            self.rows.clear();
        }
        if self.stamp.is_none() {
            file.rewind()?;
            self.read(BufReader::with_capacity(64 << 10, file))?;
        }
        self.stamp = Some(stamp);
        let hashes = serde_json::from_slice(line).map(|line| self.hash(&line));
        Ok(hashes.is_ok_and(|(key, row)| self.rows.get(&key) == Some(&row)))
    }

    pub(super) fn note_appended(&mut self, text: &[u8], file: &File) -> io::Result<()> {
        self.read(text)?;
        self.stamp = Some(Stamp::read(file)?);
        Ok(())
    }

    fn read(&mut self, mut lines: impl BufRead) -> io::Result<()> {
        let mut text = Vec::new();
        let mut uncommitted = None;
        while lines
            .by_ref()
            .take(LONGEST_LINE)
            .read_until(b'\n', &mut text)?
            > 0
        {
            let json = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text);
            let letter = match serde_json::from_slice::<Line<'_>>(json) {
                Ok(line) if line.r#type == "commit" => uncommitted.take(),
                Ok(line) if matches!(line.r#type, "put" | "state" | "delete") => {
                    let (key, row) = self.hash(&line);
                    self.rows.remove(&key);
                    uncommitted = Some((key, row));
                    uncommitted.take_if(|_| !self.has_commits)
                }
                _ if json.trim_ascii().is_empty() => None,
                _ => {
                    // This line may be the last of any key.
                    self.rows = HashMap::new();
                    uncommitted = None;
                    None
                }
            };
            if self.rows.len() < MOST_KEYS {
                self.rows.extend(letter);
            }
            text.clear();
        }
        Ok(())
    }

    /// Returns the hashes of the key and of the row.
    fn hash(&self, line: &Line<'_>) -> (u128, u128) {
        let values = [line.row, line.value, line.value64].map(|value| value.map(RawValue::get));
        (
            self.hash_one((&line.key, &line.key64)),
            self.hash_one((line.r#type == "delete", values)),
        )
    }

    fn hash_one(&self, value: impl Hash) -> u128 {
        let mut hasher = self.hasher;
        value.hash(&mut hasher);
        hasher.finish128().as_u128()
    }
}
