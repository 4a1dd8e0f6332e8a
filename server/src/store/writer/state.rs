//! What the writer tells the rest of the server.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use super::counters::{Durations, Writes};
use crate::store::used::Used;

const DAMAGED: &str =
    "the data file is damaged, and compactions free no more space: restore a snapshot";

/// Whether the store can be written, and whether compactions still have work. Shared by the writer
/// and the store.
#[derive(Debug, Default)]
pub(crate) struct WriterState {
    condition: watch::Sender<Condition>,
    is_cleaning: watch::Sender<bool>,
    is_damaged: AtomicBool,
    pub(crate) used: Arc<Used>,
    pub(crate) writes: Writes,
    pub(crate) durations: Durations,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Working,
    /// The disk has no room. Writes are refused until so many bytes are free.
    Full(u64),
    /// Nothing can be written until the store is opened again.
    Failed(String),
}

impl WriterState {
    /// The store can no longer be written. The first reason stays.
    pub(crate) fn fail(&self, reason: &dyn Display) {
        self.condition.send_if_modified(|condition| {
            if matches!(condition, Condition::Failed(_)) {
                return false;
            }
            tracing::error!(%reason, "the store can no longer be written");
            *condition = Condition::Failed(reason.to_string());
            true
        });
    }

    /// The disk has no room. It needs so many free bytes.
    pub(crate) fn set_full(&self, needed: u64) {
        self.condition.send_if_modified(|condition| {
            if *condition != Condition::Working {
                return false;
            }
            tracing::warn!(needed, "the disk has no room, so writes are refused");
            *condition = Condition::Full(needed);
            true
        });
    }

    /// The disk has room again.
    pub(crate) fn set_working(&self) {
        self.condition.send_if_modified(|condition| {
            let was_full = matches!(condition, Condition::Full(_));
            if was_full {
                tracing::warn!("the disk has room again");
                *condition = Condition::Working;
            }
            was_full
        });
    }

    /// Merging or cleaning has met a damaged page.
    pub(crate) fn set_damaged(&self, error: &dyn Error) {
        let reason = error.source().unwrap_or(error);
        tracing::error!(%reason, "{DAMAGED}");
        self.is_damaged.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_full(&self) -> bool {
        matches!(*self.condition.borrow(), Condition::Full(_))
    }

    /// The condition now, and its changes.
    pub(crate) fn conditions(&self) -> watch::Receiver<Condition> {
        self.condition.subscribe()
    }

    /// What is wrong, for operators. Empty if nothing is.
    pub(crate) fn errors(&self) -> Vec<String> {
        match &*self.condition.borrow() {
            Condition::Working if self.is_damaged.load(Ordering::Relaxed) => {
                vec![DAMAGED.to_owned()]
            }
            Condition::Working => Vec::new(),
            Condition::Full(needed) => vec![format!(
                "NOSPACE: the disk is full. Writes, compactions too, go on once {} MiB are free",
                needed.div_ceil(1024 * 1024)
            )],
            Condition::Failed(reason) => vec![reason.clone()],
        }
    }

    /// Why the store can no longer be written. `None` if it can.
    pub(crate) fn failure(&self) -> Option<String> {
        match &*self.condition.borrow() {
            Condition::Failed(reason) => Some(reason.clone()),
            Condition::Working | Condition::Full(_) => None,
        }
    }

    /// Waits until the store can no longer be written, and returns the reason.
    pub(crate) async fn failed(&self) -> String {
        let mut condition = self.condition.subscribe();
        let failed = condition.wait_for(|condition| matches!(condition, Condition::Failed(_)));
        match failed.await.as_deref() {
            Ok(Condition::Failed(reason)) => reason.clone(),
            // `self` has the sender, so the channel is open, and it waited for this condition.
            _ => String::new(),
        }
    }

    pub(crate) fn set_cleaning(&self, is_cleaning: bool) {
        self.is_cleaning.send_if_modified(|value| {
            let changed = *value != is_cleaning;
            *value = is_cleaning;
            changed
        });
    }

    /// Waits until the space of all compactions is free, or nothing can be removed for now.
    pub(crate) async fn cleaned(&self) {
        let mut is_cleaning = self.is_cleaning.subscribe();
        let mut condition = self.condition.subscribe();
        // The channels are open, as `self` has the senders.
        tokio::select! {
            _ = is_cleaning.wait_for(|is_cleaning| !is_cleaning) => {}
            _ = condition.wait_for(|condition| *condition != Condition::Working) => {}
        }
    }
}
