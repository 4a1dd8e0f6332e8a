//! The keys of `--jwt-key-file`, which follow the file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use kvwatch_http::text_file;
use parking_lot::Mutex;

use super::jwks::{self, Readers};
use super::key_set::{Document, KeySet};
use super::pem;
use super::secrets::{self, REMEDY};
use crate::error::Error;
use crate::terminal::say;

const MAX_BYTES: usize = 64 * 1024;

/// The time between two reads.
const REREAD: Duration = Duration::from_millis(250);

pub(super) struct KeyFile {
    pub(super) keys: KeySet,
    /// `None` for a pipe, which can be read only once.
    path: Option<PathBuf>,
    text: Mutex<Result<String, String>>,
}

impl KeyFile {
    /// Reads the file now, and again until the runtime ends.
    pub(super) fn start(path: &Path) -> Result<Arc<Self>, Error> {
        let named = |text| format!("--jwt-key-file {}: {text}", path.display());
        let text = read(path).map_err(named)?;
        let document = parse(&text).map_err(named)?;
        if document.keys.is_empty() {
            return Err(named(document.summary()).into());
        }
        say(named(document.summary()));
        warn(path, document.warning.as_deref());
        let file = Arc::new(Self {
            keys: KeySet::new(document.keys),
            path: path.is_file().then(|| path.to_owned()),
            text: Mutex::new(Ok(text)),
        });
        let polled = Arc::clone(&file);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(REREAD).await;
                polled.reread();
            }
        });
        Ok(file)
    }

    /// An unusable file counts as one without keys, because emptying or deleting it must revoke them.
    pub(super) fn reread(&self) {
        let Some(path) = &self.path else { return };
        // The read is under the lock, so that an older content never replaces a newer one.
        let mut current = self.text.lock();
        let text = read(path);
        if text == *current {
            return;
        }
        current.clone_from(&text);
        let document = text
            .and_then(|text| parse(&text))
            .unwrap_or_else(Document::unusable);
        let summary = document.summary();
        let previous = self.keys.replace(document.keys);
        drop(current);
        drop(previous);
        say(format_args!(
            "--jwt-key-file {}: read again, {summary}",
            path.display()
        ));
        warn(path, document.warning.as_deref());
    }
}

fn warn(path: &Path, warning: Option<&str>) {
    if let Some(warning) = warning {
        say(format_args!(
            "warning: --jwt-key-file {}: {warning}",
            path.display()
        ));
    }
}

fn read(path: &Path) -> Result<String, String> {
    text_file::read(path, MAX_BYTES).map_err(|error| format!("{error}: {REMEDY}"))
}

fn parse(lines: &str) -> Result<Document, String> {
    let text = lines.trim();
    if text.is_empty() {
        Err(format!("it is empty: {REMEDY}"))
    } else if text.starts_with(['{', '[']) {
        jwks::parse(text, Readers::Operator)
    } else if text.contains(pem::DASHES) {
        pem::parse(text)
    } else {
        secrets::parse(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::super::key::Key;
    use super::*;

    #[test]
    fn takes_only_secrets_as_secrets() {
        let long = "a".repeat(32);
        let keys = parse(&format!("{long}\r\n\n b{long} ")).unwrap().keys;
        assert!(keys == [Key::secret(&long), Key::secret(format!("b{long}"))]);
        for (text, remedy) in [
            (" \n".to_owned(), "empty"),
            ("secret".to_owned(), "at least 32"),
            (format!("#{long}"), "one word"),
            (format!("an old key: {long}"), "one word"),
            (format!(r#"["{long}"]"#), "no JWKS"),
            (format!("MCowBQYDK2VwAyEA{long}"), "anybody"),
            (format!("LS0tLS1CRUdJTi{long}"), "anybody"),
            (format!("https://example.com/{long}"), "--jwt-key-url"),
            (format!("{long}\n-----END PUBLIC KEY-----"), "whole"),
            (format!("-----BEGIN PUBLIC KEY-----\n{long}"), "whole"),
            (
                format!("-----BEGIN PRIVATE KEY-----\n{long}\n-----"),
                "-pubout",
            ),
            (
                format!("-----BEGIN PUBLIC KEY-----\n{long}\n-----"),
                "damaged",
            ),
        ] {
            let error = parse(&text).err().unwrap();
            assert!(error.contains(remedy), "{text}: {error}");
        }
    }
}
