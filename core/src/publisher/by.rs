//! Publishing on behalf of a writer.

use std::ops::{Deref, DerefMut};

use super::Publisher;
use crate::options::Writer;

/// A publisher that attributes its changes to a [`Writer`]. Returned by [`Publisher::by`].
///
/// Drop it before anyone else publishes. If it is leaked, every later change is attributed to the
/// writer.
#[derive(Debug)]
pub struct PublisherBy<'a> {
    publisher: &'a mut Publisher,
}

/// # Tagging changes with their writer
impl Publisher {
    /// Attributes changes to a writer, so that watches created with
    /// [`not_by`](crate::WatchOptions::not_by) skip them. The returned guard dereferences to the
    /// publisher.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions, Writer};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let me = Writer::new();
    /// let mut others = hub.watch_with("a", WatchOptions::new().not_by(&me))?;
    /// publisher.by(&me).publish_transaction([Change::put("a", "1")])?;
    /// publisher.by(&me).publish_async(Change::put("a", "2")).await?;
    /// drop(publisher);
    /// assert_eq!(others.iter().count(), 0);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    pub fn by<'a>(&'a mut self, writer: &'a Writer) -> PublisherBy<'a> {
        self.sender.writers.push(writer.clone());
        PublisherBy { publisher: self }
    }
}

impl Deref for PublisherBy<'_> {
    type Target = Publisher;

    fn deref(&self) -> &Publisher {
        self.publisher
    }
}

impl DerefMut for PublisherBy<'_> {
    fn deref_mut(&mut self) -> &mut Publisher {
        self.publisher
    }
}

impl Drop for PublisherBy<'_> {
    fn drop(&mut self) {
        self.publisher.sender.writers.pop();
    }
}
