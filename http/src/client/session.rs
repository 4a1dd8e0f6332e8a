//! One response of the server, as messages.

use std::time::Duration;

use bytes::{Buf, Bytes};
use http::header::{CONTENT_TYPE, LOCATION};
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Collected, Limited};
use hyper::body::Incoming;
use kvwatch::{Bookmark, Lineage};
use serde::Deserialize;
use tokio::time::timeout;

use super::endpoint::Endpoint;
use super::error::{ClientError, printable};
use crate::protocol;
use crate::protocol::decode::{Decoder, Hello, Message};
use crate::protocol::query::Query;

/// Added to two heartbeats, for a server or a network that is briefly busy.
const SILENCE_MARGIN: Duration = Duration::from_secs(1);
const MAX_REFUSAL_BYTES: usize = 16 * 1024;

/// Opens sessions.
pub(super) struct Server {
    pub(super) endpoint: Endpoint,
    pub(super) timeout: Duration,
    pub(super) transaction_bytes: usize,
}

impl Server {
    pub(super) async fn open(&self, query: &Query) -> Result<(Hello, Session), ClientError> {
        let limit = self.timeout;
        let late = |_| ClientError::unreachable(format_args!("no greeting within {limit:?}"));
        timeout(limit, self.greet(query)).await.map_err(late)?
    }

    async fn greet(&self, query: &Query) -> Result<(Hello, Session), ClientError> {
        let response = self.endpoint.send(query).await?;
        if response.status() != StatusCode::OK {
            return Err(refusal(response).await);
        }
        let content_type = response.headers().get(CONTENT_TYPE);
        if !content_type
            .is_some_and(|it| it.as_bytes().starts_with(protocol::CONTENT_TYPE.as_bytes()))
        {
            return Err(ClientError::not_kvwatch("it is not an event stream"));
        }
        let mut session = Session {
            body: response.into_body(),
            unread: Bytes::new(),
            decoder: Decoder::new(self.transaction_bytes),
            silence: self.timeout,
        };
        let Message::Hello(hello) = session.next().await? else {
            return Err(ClientError::not_kvwatch("it has no greeting"));
        };
        session.silence = 2 * hello.heartbeat + SILENCE_MARGIN;
        Ok((hello, session))
    }
}

pub(super) struct Session {
    body: Incoming,
    unread: Bytes,
    decoder: Decoder,
    silence: Duration,
}

impl Session {
    /// Waits for the next message. Every end of the stream is an error.
    pub(super) async fn next(&mut self) -> Result<Message, ClientError> {
        loop {
            let mut input = &self.unread[..];
            let decoded = self.decoder.next(&mut input);
            self.unread.advance(self.unread.len() - input.len());
            match decoded.map_err(|malformed| ClientError::not_kvwatch(malformed.0))? {
                Some(Message::End(reason)) => {
                    return Err(ClientError::unreachable(format_args!(
                        "it ended the stream: {reason}"
                    )));
                }
                Some(message) => return Ok(message),
                None => self.unread = self.read().await?,
            }
        }
    }

    async fn read(&mut self) -> Result<Bytes, ClientError> {
        match timeout(self.silence, self.body.frame()).await {
            Ok(Some(Ok(frame))) => Ok(frame.into_data().unwrap_or_default()),
            Ok(Some(Err(_)) | None) => Err(ClientError::unreachable("the connection was closed")),
            Err(_) => Err(ClientError::unreachable("two heartbeats are missing")),
        }
    }
}

async fn refusal(response: Response<Incoming>) -> ClientError {
    #[derive(Deserialize)]
    struct Explanation {
        message: String,
    }
    let status = response.status();
    if let Some(location) = response.headers().get(LOCATION) {
        return ClientError::not_kvwatch(format_args!("it redirects to {location:?}"));
    }
    if matches!(status.as_u16(), ..400 | 404 | 405) {
        return ClientError::not_kvwatch(format_args!("status {status}"));
    }
    let body = Limited::new(response.into_body(), MAX_REFUSAL_BYTES)
        .collect()
        .await;
    let body = body.map(Collected::to_bytes).unwrap_or_default();
    let message = match serde_json::from_slice(&body) {
        Ok(Explanation { message }) => printable(message),
        Err(_) => status.canonical_reason().unwrap_or("no reason").to_owned(),
    };
    let status = status.as_u16();
    ClientError::Refused { status, message }
}

/// Whether a store with this lineage has everything up to a bookmark.
pub(super) fn contains(lineage: &Lineage, bookmark: Bookmark) -> bool {
    lineage.kept(bookmark.epoch) >= Some(bookmark.revision)
}
