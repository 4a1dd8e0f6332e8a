//! Reads of keys, in pages that fit into a message.
//!
//! A *page* is the response to one range request with a limit. A *name* is a key without its value. If a page
//! exceeds `message_bytes`, the source halves the limit and retries. For example, a 100 MiB value shrinks the page
//! to that single key, which still does not fit. The source then reads only the name, and reports the value as
//! *left out*.
//!
//! No request sorts keys or filters them by revision, because etcd up to 3.6 would first load the whole range with
//! its values. The source lists names, filters them itself, and reads the chosen keys one by one.

use bytes::Bytes;
use kvwatch::Revision;
use prost::Message;
use tokio::task::JoinSet;
use tonic::Status;

use super::answers::is_too_large;
use super::connection::Connection;
use super::copies::own;
use super::error::ValueTooLarge;
use super::window::Window;
use crate::keys::KeyRange;
use crate::wire::etcdserverpb::{RangeRequest, RangeResponse};
use crate::wire::mvccpb::KeyValue;

/// The most concurrent reads of single keys.
const NAMED_READS: usize = 16;

/// Some keys of a range.
pub(super) struct Page {
    pub(super) answer: RangeResponse,
    /// The error of a value that does not fit into a message. The page then has only its key, without the
    /// value.
    pub(super) left_out: Option<ValueTooLarge>,
}

/// A request for every key of this range, at a revision. 0 is the newest.
fn request_for(range: &KeyRange, revision: Revision) -> RangeRequest {
    let (key, range_end) = range.to_wire();
    RangeRequest {
        key,
        range_end,
        revision: revision.cast_signed(),
        ..RangeRequest::default()
    }
}

impl Connection {
    /// The next page of a list. Only the last one can be empty.
    pub(super) async fn page(
        &self,
        range: &KeyRange,
        window: &mut Window,
        revision: Revision,
        keys_only: bool,
    ) -> Result<Page, Status> {
        let sizes = &self.page_sizes;
        let size = if keys_only {
            &sizes.names
        } else {
            &sizes.values
        };
        let whole = RangeRequest {
            keys_only,
            ..request_for(range, revision)
        };
        loop {
            let limit = size.get();
            let request = RangeRequest {
                limit,
                ..window.narrow(&whole)
            };
            let mut page = match self.range(request.clone()).await {
                Ok(answer) => {
                    if answer.more {
                        size.adapt(limit, answer.encoded_len(), self.message_bytes);
                    }
                    let left_out = None;
                    Page { answer, left_out }
                }
                Err(status) if !is_too_large(&status) => return Err(status),
                // A single value exceeds the limit. Read only its key, so that the list can get past it.
                Err(_) if limit == 1 && !keys_only => self.key_only(request).await?,
                // Even a key without its value is too large, and no smaller request exists.
                Err(status) if limit == 1 => return Err(status),
                Err(_) => {
                    size.shrink(limit);
                    continue;
                }
            };
            window.advance(&mut page.answer, limit);
            // A window in the middle of the range may be empty. Skip it, because callers continue from a page's
            // last key.
            if !page.answer.kvs.is_empty() || !page.answer.more {
                return Ok(page);
            }
        }
    }

    /// Reads a page of one key without its value, which does not fit into a message.
    async fn key_only(&self, page: RangeRequest) -> Result<Page, Status> {
        let names = RangeRequest {
            keys_only: true,
            ..page
        };
        let answer = self.range(names).await?;
        let left_out = answer.kvs.first().map(|kv| ValueTooLarge {
            key: own(&kv.key),
            revision: kv.mod_revision.cast_unsigned(),
            limit: self.message_bytes,
        });
        Ok(Page { answer, left_out })
    }

    /// Passes every key of `range` at `revision` to `take`, and returns the revision. If that is 0, all pages use
    /// the revision of the first page.
    ///
    /// # Errors
    /// Fails if a request fails, or with a [`ValueTooLarge`] if a value does not fit into a message.
    pub(super) async fn read_all(
        &self,
        range: &KeyRange,
        mut revision: Revision,
        keys_only: bool,
        mut take: impl FnMut(KeyValue),
    ) -> Result<Revision, Status> {
        let mut window = Window::default();
        loop {
            let page = self.page(range, &mut window, revision, keys_only).await?;
            if let Some(too_large) = page.left_out {
                return Err(too_large.into());
            }
            let page = page.answer;
            if revision == 0 {
                revision = page
                    .header
                    .map_or(0, |header| header.revision)
                    .cast_unsigned();
            }
            page.kvs.into_iter().for_each(&mut take);
            if !page.more {
                return Ok(revision);
            }
        }
    }

    /// Counts the keys of the source's range at a revision, 0 for the newest.
    pub(super) async fn count(&self, revision: Revision) -> Result<RangeResponse, Status> {
        self.range(RangeRequest {
            count_only: true,
            ..request_for(self.source_range(), revision)
        })
        .await
    }

    /// Counts the keys at `revision`, and reads the keys in `names`. The response omits keys that do not exist, and
    /// has an empty value for each value that does not fit into a message.
    pub(super) async fn verify(
        &self,
        revision: Revision,
        names: Vec<Bytes>,
    ) -> Result<RangeResponse, Status> {
        let mut answer = self.count(revision).await?;
        let take = |page: Page| answer.kvs.extend(page.answer.kvs);
        self.read_named(revision, names, take).await?;
        Ok(answer)
    }

    /// The values in the range that were put after a revision, and do not fit into a message.
    pub(super) async fn too_large_after(
        &self,
        revision: Revision,
    ) -> Result<Vec<ValueTooLarge>, Status> {
        let mut names = Vec::new();
        let take = |kv: KeyValue| {
            if kv.mod_revision.cast_unsigned() > revision {
                names.push(own(&kv.key));
            }
        };
        let newest = self.read_all(self.source_range(), 0, true, take).await?;
        let mut found = Vec::new();
        let take = |page: Page| found.extend(page.left_out);
        self.read_named(newest, names, take).await?;
        Ok(found)
    }

    /// Reads each key in `names`, and passes its page to `take`, in no particular order.
    async fn read_named(
        &self,
        revision: Revision,
        names: Vec<Bytes>,
        mut take: impl FnMut(Page),
    ) -> Result<(), Status> {
        let mut names = names.into_iter();
        let mut reads = JoinSet::new();
        loop {
            for name in names.by_ref().take(NAMED_READS - reads.len()) {
                let (connection, key) = (self.clone(), KeyRange::one(name));
                reads.spawn(async move {
                    let request = request_for(&key, revision);
                    match connection.range(request.clone()).await {
                        Err(status) if is_too_large(&status) => connection.key_only(request).await,
                        read => read.map(|answer| Page {
                            answer,
                            left_out: None,
                        }),
                    }
                });
            }
            match reads.join_next().await {
                Some(Ok(read)) => take(read?),
                Some(Err(error)) => return Err(Status::from_error(Box::new(error))),
                None => return Ok(()),
            }
        }
    }

    /// The number of keys at a revision, and the last revision that changed one of them.
    pub(super) async fn survey(&self, revision: Revision) -> Result<(u64, Revision), Status> {
        let (mut count, mut newest) = (0, 0);
        let take = |kv: KeyValue| {
            count += 1;
            newest = newest.max(kv.mod_revision.cast_unsigned());
        };
        self.read_all(self.source_range(), revision, true, take)
            .await?;
        Ok((count, newest))
    }
}
