//! `--gzip`: the compressed module, and compressed states within a stream that holds no compressor and delays nothing.
//!
//! Each page of a state is compressed by itself, and ends at a byte boundary. All other events go out as deflate's
//! stored blocks. A stream thus keeps only its checksum, and large changes stay shared between streams.

use std::cell::RefCell;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, VARY};
use axum::http::{HeaderMap, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};

/// RFC 1952: deflate, without a name or a time.
const HEADER: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\xff";
/// RFC 1951: an empty stored block that is the last.
const LAST_BLOCK: &[u8] = b"\x01\0\0\xff\xff";

thread_local! {
    static COMPRESSOR: RefCell<Compress> = RefCell::new(Compress::new(Compression::new(3), false));
}

pub(super) async fn compress(request: Request, next: Next) -> Response {
    let is_module = request.uri().path() == "/v1/kvwatch.js";
    if !is_module && request.uri().path() != "/v1/watch" {
        return next.run(request).await;
    }
    let is_wanted = accepts_gzip(request.headers());
    let mut response = next.run(request).await;
    response.headers_mut().append(VARY, ACCEPT_ENCODING.into());
    if !is_wanted || response.status() != 200 {
        return response;
    }
    let headers = response.headers_mut();
    headers.remove(CONTENT_LENGTH);
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response.map(|body| {
        let mut crc = Crc::new();
        let chunks = body
            .into_data_stream()
            .map_ok(Some)
            .chain(stream::iter([Ok(None)]));
        let blocks = chunks.map_ok(move |chunk| {
            stream::iter(encode(chunk, is_module, &mut crc)).map(Ok::<_, axum::Error>)
        });
        Body::from_stream(
            stream::iter([Ok(Bytes::from_static(HEADER))]).chain(blocks.try_flatten()),
        )
    })
}

fn accepts_gzip(headers: &HeaderMap) -> bool {
    let lists = headers
        .get_all(ACCEPT_ENCODING)
        .iter()
        .filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, ""));
        let is_refused = weight
            .split_once('=')
            .is_some_and(|(_, value)| value.trim().parse() == Ok(0.0));
        name.trim().eq_ignore_ascii_case("gzip") && !is_refused
    })
}

/// Encodes a chunk, or the end of the stream.
fn encode(chunk: Option<Bytes>, is_module: bool, crc: &mut Crc) -> Vec<Bytes> {
    let Some(mut chunk) = chunk else {
        return vec![
            [
                LAST_BLOCK,
                &crc.sum().to_le_bytes(),
                &crc.amount().to_le_bytes(),
            ]
            .concat()
            .into(),
        ];
    };
    crc.update(&chunk);
    let is_state = chunk.starts_with(b"event: state\n") || chunk.starts_with(b"event: keep\n");
    if (is_state || is_module)
        && let Some(deflated) = deflate(&chunk)
    {
        return vec![deflated];
    }
    let mut blocks = Vec::new();
    while !chunk.is_empty() {
        let length = u16::try_from(chunk.len()).unwrap_or(u16::MAX);
        blocks.push(
            [&[0][..], &length.to_le_bytes(), &(!length).to_le_bytes()]
                .concat()
                .into(),
        );
        blocks.push(chunk.split_to(length.into()));
    }
    blocks
}

/// Returns `None` unless the page shrinks.
fn deflate(page: &[u8]) -> Option<Bytes> {
    COMPRESSOR.with_borrow_mut(|compressor| {
        compressor.reset();
        let mut deflated = Vec::with_capacity(page.len());
        compressor
            .compress_vec(page, &mut deflated, FlushCompress::Sync)
            .ok()?;
        // The flush is complete only if it has left some capacity.
        let is_complete = compressor.total_in() == page.len() as u64 && deflated.len() < page.len();
        is_complete.then(|| deflated.into())
    })
}
