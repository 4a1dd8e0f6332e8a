//! The keys that are valid now. Withdrawing one ends the streams of its tokens.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::watch;

use super::key::{Candidate, Key};
use super::signed::Signed;

/// The usable keys of a document, and the reasons for skipping the others.
#[derive(Default)]
pub(super) struct Document {
    pub(super) keys: Vec<Key>,
    /// Names the secrets that may be public keys.
    pub(super) warning: Option<String>,
    skipped: BTreeSet<String>,
}

impl Document {
    pub(super) fn unusable(reason: String) -> Self {
        Self::from_iter([Err(reason)])
    }

    /// Describes the document for the log.
    pub(super) fn summary(&self) -> String {
        let reasons = Vec::from_iter(self.skipped.iter().map(String::as_str)).join("; ");
        match self.keys.len() {
            0 => format!("no usable key: {reasons}"),
            count if reasons.is_empty() => format!("keys: {count}"),
            count => format!("keys: {count}, and others are skipped: {reasons}"),
        }
    }
}

impl FromIterator<Candidate> for Document {
    fn from_iter<I: IntoIterator<Item = Candidate>>(candidates: I) -> Self {
        let mut document = Self::default();
        for candidate in candidates {
            match candidate {
                Ok(key) => document.keys.push(key),
                Err(reason) => _ = document.skipped.insert(reason),
            }
        }
        document
    }
}

pub(super) struct Valid {
    key: Key,
    presence: watch::Sender<()>,
}

#[derive(Default)]
pub(super) struct KeySet {
    current: Mutex<Arc<[Arc<Valid>]>>,
}

impl KeySet {
    pub(super) fn new(keys: Vec<Key>) -> Self {
        let set = Self::default();
        set.replace(keys);
        set
    }

    /// Returns the previous keys. Dropping them wakes the streams of those that are gone.
    pub(super) fn replace(&self, keys: Vec<Key>) -> Arc<[Arc<Valid>]> {
        let mut current = self.current.lock();
        let keys = keys.into_iter().map(|key| {
            let kept = current.iter().find(|valid| valid.key == key).cloned();
            kept.unwrap_or_else(|| {
                Arc::new(Valid {
                    key,
                    presence: watch::Sender::new(()),
                })
            })
        });
        let keys = keys.collect();
        std::mem::replace(&mut *current, keys)
    }

    /// Whether the set has exactly these keys, in any order.
    pub(super) fn equals(&self, keys: &[Key]) -> bool {
        let current = self.current.lock();
        current.len() == keys.len() && current.iter().all(|valid| keys.contains(&valid.key))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.current.lock().is_empty()
    }

    /// Returns a channel that closes when the token's key is withdrawn.
    pub(super) fn find_signer(&self, token: &Signed<'_>) -> Option<watch::Receiver<()>> {
        let keys = Arc::clone(&self.current.lock());
        let signer = keys.iter().find(|valid| valid.key.has_signed(token))?;
        Some(signer.presence.subscribe())
    }
}
