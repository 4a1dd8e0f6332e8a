//! The number of keys to request per page, so that the response fits into a message.
//!
//! etcd limits a page by keys, not by bytes, so the source adapts the limit. With small values, pages grow from 32
//! keys to 128, 512 and 1,000. If a page of 1,000 keys is too large, the next request asks for 500.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// The keys in the first page. With values of 1.5 MiB, the most that etcd takes by default, they fit into a
/// message of 64 MiB.
const FIRST_PAGE: i64 = 32;
/// The most keys in a page.
const MAX_PAGE: i64 = 1_000;
/// The factor by which the page size grows.
const GROWTH: i64 = 4;

/// The number of keys that fit into a page.
#[derive(Debug)]
pub(super) struct PageSize(AtomicI64);

impl Default for PageSize {
    fn default() -> Self {
        Self(AtomicI64::new(FIRST_PAGE))
    }
}

impl PageSize {
    pub(super) fn get(&self) -> i64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Halves the size after a page of `keys` keys was too large.
    pub(super) fn shrink(&self, keys: i64) {
        self.0.store((keys / 2).max(1), Ordering::Relaxed);
    }

    /// Grows the size after a full page of `keys` keys, if the larger page would fill less than half a message. Do
    /// not pass a partial page: a few small values say nothing about later ones.
    pub(super) fn adapt(&self, keys: i64, bytes: usize, message_bytes: usize) {
        if keys < MAX_PAGE && bytes.saturating_mul(2 * GROWTH as usize) < message_bytes {
            self.0
                .store((keys * GROWTH).min(MAX_PAGE), Ordering::Relaxed);
        }
    }
}

/// A connection's page sizes for reads without values (`names`) and with them. Its clones share them.
#[derive(Clone, Debug, Default)]
pub(super) struct PageSizes {
    pub(super) names: Arc<PageSize>,
    pub(super) values: Arc<PageSize>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_follow_the_size_of_the_values() {
        let size = PageSize::default();
        let mut pages = vec![size.get()];
        for _ in 0..4 {
            size.adapt(size.get(), 10_000, 1_000_000);
            pages.push(size.get());
        }
        assert_eq!(pages, [32, 128, 512, 1_000, 1_000]);
        // It fits, and a larger one might not.
        size.shrink(1_000);
        size.adapt(500, 500_000, 1_000_000);
        assert_eq!(size.get(), 500);
        size.shrink(1);
        assert_eq!(size.get(), 1);
    }
}
