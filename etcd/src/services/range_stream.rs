//! `RangeStream`: a range in pages, which are all read at one revision.
//!
//! The next page is read when the client has taken the last one. In between, a stream holds no view of the store.

use std::future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_core::Stream;
use tonic::codegen::{BoxFuture, BoxStream};
use tonic::{Extensions, Request, Response, Status};

use super::authorize::authorize_range;
use super::etcd::{Etcd, unexpected_reply, with_permit};
use crate::rules::{AnswerPermit, Purpose, Query, Reply};
use crate::store::Store;
use crate::wire::etcdserverpb::{RangeRequest, RangeResponse, RangeStreamResponse, ResponseHeader};

/// Only a page with one key is larger. Most gRPC clients accept 4 MiB.
const PAGE_BYTES: usize = 1024 * 1024;

impl<S: Store> Etcd<S> {
    pub(super) async fn answer_range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<BoxStream<RangeStreamResponse>>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        let answer = self.answer_permit(Purpose::Read);
        let whole = request.clone();
        let first = self.read_current(&answer, move |etcd, answer| {
            let caller = etcd.caller(&metadata)?;
            let query = etcd.page_query(&whole, answer)?;
            authorize_range(&caller, &whole)?;
            Ok(query)
        });
        let pages = Pages {
            reading: Some(Box::pin(future::ready(Ok(first.await?)))),
            etcd: self.clone(),
            answer: Arc::clone(&answer),
            rest: Some(request),
            header: None,
            sent: 0,
            _extensions: extensions,
        };
        Ok(with_permit(Box::pin(pages), Some(answer)))
    }

    fn page_query(
        &self,
        request: &RangeRequest,
        answer: Arc<AnswerPermit>,
    ) -> Result<Query, Status> {
        let bytes = PAGE_BYTES.min(self.bounds.limits.answer_bytes_in_total / 4);
        let query = Query::page(request.clone(), bytes, answer)?;
        query.ok_or_else(|| {
            Status::unimplemented(
                "kvwatch: RangeStream can neither sort nor filter by revisions: use Range",
            )
        })
    }
}

struct Pages<S> {
    etcd: Etcd<S>,
    answer: Arc<AnswerPermit>,
    /// The keys that the client lacks. `None` after the last page.
    rest: Option<RangeRequest>,
    reading: Option<BoxFuture<Reply, Status>>,
    /// That of the first page.
    header: Option<ResponseHeader>,
    sent: i64,
    /// The layer counts the request for as long as these live.
    _extensions: Extensions,
}

impl<S: Store> Pages<S> {
    fn read_next(&self, request: RangeRequest) -> BoxFuture<Reply, Status> {
        let etcd = self.etcd.clone();
        let answer = Arc::clone(&self.answer);
        answer.release();
        let query = move |etcd: &Etcd<S>, answer| etcd.page_query(&request, answer);
        Box::pin(async move { etcd.read_waiting(&answer, query).await })
    }

    /// Returns the message for a page, and moves past its keys.
    fn advance(&mut self, mut rest: RangeRequest, page: RangeResponse) -> RangeResponse {
        let header = *self.header.get_or_insert(page.header.unwrap_or_default());
        let keys = page.kvs.len() as i64;
        let is_followed = page.more && keys != rest.limit;
        let Some(last) = page.kvs.last().filter(|_| is_followed) else {
            let mut header = Some(header);
            self.etcd.fill_header(&mut header);
            let count = self.sent + page.count;
            return RangeResponse {
                header,
                count,
                ..page
            };
        };
        rest.key = [&last.key[..], b"\0"].concat().into();
        if rest.revision <= 0 {
            rest.revision = header.revision;
        }
        if rest.limit > 0 {
            rest.limit -= keys;
        }
        self.rest = Some(rest);
        self.sent += keys;
        RangeResponse {
            kvs: page.kvs,
            ..RangeResponse::default()
        }
    }
}

impl<S: Store> Stream for Pages<S> {
    type Item = Result<RangeStreamResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(rest) = self.rest.clone() else {
            return Poll::Ready(None);
        };
        let mut reading = self
            .reading
            .take()
            .unwrap_or_else(|| self.read_next(rest.clone()));
        let Poll::Ready(read) = reading.as_mut().poll(cx) else {
            self.reading = Some(reading);
            return Poll::Pending;
        };
        self.rest = None;
        Poll::Ready(Some(match read? {
            Reply::Range(page) => Ok(RangeStreamResponse {
                range_response: Some(self.advance(rest, page)),
            }),
            other => Err(unexpected_reply(&other)),
        }))
    }
}
