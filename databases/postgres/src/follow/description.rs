//! The description of the tables while one slot lasts, and the tables that a migration has put in doubt.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use super::enums::Enums;
use super::round::Round;
use super::transaction::Transaction;
use super::visibility::Visible;

/// Tables by their positions among the watched ones.
pub(super) type TableSet = BTreeSet<usize>;

pub(super) struct Description {
    pub(super) round: Arc<Round>,
    pub(super) enums: Enums,
    /// The number of earlier descriptions.
    pub(super) generation: u64,
    /// For each table, the first generation that encodes its rows as this one does.
    encoded_since: Vec<u64>,
    /// The partitions that were taken without a read, each with a snapshot from after it was found empty.
    adopted: HashMap<u32, Visible>,
}

impl Description {
    pub(super) fn new(round: Arc<Round>, enums: Enums) -> Self {
        Self {
            enums,
            generation: 0,
            encoded_since: vec![0; round.tables.len()],
            adopted: HashMap::new(),
            round,
        }
    }

    /// The partitions that only the `next` round has.
    pub(super) fn new_partitions(&self, next: &Round) -> Vec<u32> {
        let all = next.tables.iter().flat_map(|table| &table.descendants);
        all.copied()
            .filter(|oid| self.round.parts.get(*oid).is_none())
            .collect()
    }

    /// Returns the description for the `next` round, and the tables whose rows may have changed without a message.
    /// `empty` has the new partitions without rows.
    pub(super) fn followed_by(
        &self,
        next: Round,
        enums: Enums,
        empty: HashMap<u32, Visible>,
    ) -> (Self, TableSet) {
        let generation = self.generation + 1;
        let differs = |oid: &u32| {
            self.round.parts.get(*oid) != next.parts.get(*oid) && !empty.contains_key(oid)
        };
        let mut encoded_since = self.encoded_since.clone();
        let mut changed = TableSet::new();
        for (nth, (old, new)) in self.round.tables.iter().zip(&next.tables).enumerate() {
            if differs(&new.oid) {
                encoded_since[nth] = generation;
                changed.insert(nth);
            } else if old.descendants.iter().chain(&new.descendants).any(differs) {
                changed.insert(nth);
            }
        }
        let mut adopted = self.adopted.clone();
        adopted.retain(|oid, _| next.parts.get(*oid).is_some());
        adopted.extend(empty);
        let round = Arc::new(next);
        (
            Self {
                round,
                enums,
                generation,
                encoded_since,
                adopted,
            },
            changed,
        )
    }

    /// The tables to which these transactions cannot be applied. `now` is any recent snapshot.
    pub(super) fn doubts<'a>(
        &self,
        transactions: impl IntoIterator<Item = &'a Transaction>,
        now: &Visible,
    ) -> TableSet {
        let mut doubts = TableSet::new();
        for transaction in transactions {
            // Rows vanish without a message if their partition is dropped or truncated before a check sees it.
            let has_vanished = transaction.partitions.iter().any(|oid| {
                let empty_at = self.adopted.get(oid);
                self.round.parts.get(*oid).is_none()
                    || empty_at.is_some_and(|then| then.sees(now.widen(transaction.xid)))
            });
            for label in &transaction.new_labels {
                if !self.enums.trusts(label) {
                    // A doubt about all tables takes a new slot.
                    return (0..self.round.tables.len()).collect();
                }
            }
            for write in transaction.writes.iter() {
                if has_vanished
                    || write.is_unknown()
                    || transaction.generation < self.encoded_since[write.table]
                {
                    doubts.insert(write.table);
                }
            }
        }
        doubts
    }
}
