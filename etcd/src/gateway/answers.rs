//! The body of a response: the messages of a gRPC call come in, and JSON goes out.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::body::Body;
use axum::http::{Response, header};
use bytes::{Buf, Bytes, BytesMut};
use http_body::{Body as _, Frame};
use tonic::Status;

use super::error;
use super::line::{Line, LineBudget};
use super::methods::{Method, PREFIX};
use super::slots::Slot;
use super::writer::{Progress, Writer};
use crate::services::Timer;

/// About the bytes of text that are written at a time.
const PIECE: usize = 16 * 1024;

/// The bytes up to which a single response has a `Content-Length`.
const SHORT: usize = 32 * 1024;

/// What a request keeps until its response ends.
pub(super) struct Open {
    pub(super) method: &'static Method,
    pub(super) timer: Timer,
    pub(super) lines: LineBudget,
    pub(super) _slot: Option<Slot>,
}

/// Turns the response of a call into JSON. Errors before its first bytes decide the HTTP status.
pub(super) async fn answer(
    open: Open,
    answered: Response<tonic::body::Body>,
) -> Result<Response<Body>, Status> {
    if let Some(status) = Status::from_header_map(answered.headers())
        && status.code() != tonic::Code::Ok
    {
        return Err(status);
    }
    let mut answer = Answer::new(open, answered.into_body());
    let mut first = Vec::new();
    let body = loop {
        let Some(text) = poll_fn(|cx| answer.poll_first_chunks(cx)).await? else {
            break Body::from(first);
        };
        if answer.open.method.gives_stream {
            answer.before = Some(text);
            break Body::new(answer);
        }
        first.extend_from_slice(&text);
        if first.len() >= SHORT {
            answer.before = Some(first.into());
            break Body::new(answer);
        }
    };
    let mut response = Response::new(body);
    let json = header::HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(response)
}

struct Answer {
    open: Open,
    /// Text that goes out first.
    before: Option<Bytes>,
    body: tonic::body::Body,
    /// The rest of the last frame. Streams share large events, so it is copied a piece at a time.
    arrived: Bytes,
    /// The bytes that the writer takes next.
    input: BytesMut,
    writer: Option<Writer>,
    line: Line,
    /// Whether a part of the current line was sent already.
    is_split: bool,
    has_ended: bool,
}

impl Answer {
    fn new(open: Open, body: tonic::body::Body) -> Self {
        Self {
            open,
            before: None,
            body,
            arrived: Bytes::new(),
            input: BytesMut::new(),
            writer: None,
            line: Line::default(),
            is_split: false,
            has_ended: false,
        }
    }

    /// The next chunk, while the deadline can still decide the HTTP status.
    fn poll_first_chunks(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let chunk = self.poll_chunk(cx);
        if chunk.is_pending() {
            self.open.timer.check(cx)?;
        }
        chunk
    }

    /// The next chunk: a line of a stream, or a piece of a single response.
    fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        while !self.has_ended {
            // The deadline ends a stream between two lines, and never cuts a single response.
            if self.writer.is_none() && self.open.method.gives_stream {
                self.open.timer.check(cx)?;
            }
            let mut text = String::new();
            let progress = self.write(&mut text)?;
            self.line.push(text);
            if progress == Progress::Done {
                self.is_split = false;
                return Poll::Ready(Ok(Some(self.line.take())));
            }
            if !self.line.as_ref().is_empty() && !self.keeps_line() {
                self.is_split = true;
                return Poll::Ready(Ok(Some(self.line.take())));
            }
            if progress == Progress::Starved {
                ready!(self.poll_input(cx))?;
            }
        }
        Poll::Ready(Ok(None))
    }

    /// Whether an incomplete line waits for its rest.
    fn keeps_line(&mut self) -> bool {
        // A step of the writer can overshoot a piece by the base64 of another.
        const STEP: usize = 5 * PIECE / 2;
        self.open.method.gives_stream && !self.is_split && self.line.reserve(STEP, &self.open.lines)
    }

    /// Adds to the input, or notes the end of the response.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Status>> {
        if self.arrived.is_empty() {
            match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()? {
                Some(frame) => self.arrived = data(frame)?,
                None => self.has_ended = true,
            }
        }
        let piece = self.arrived.split_to(self.arrived.len().min(PIECE));
        self.input.extend_from_slice(&piece);
        Poll::Ready(Ok(()))
    }

    /// Writes the input, up to the end of a message or of a piece.
    fn write(&mut self, text: &mut String) -> Result<Progress, Status> {
        let method = self.open.method;
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None if self.input.len() < PREFIX => return Ok(Progress::Starved),
            None => {
                self.input.advance(1);
                let length = self.input.get_u32() as usize;
                if method.gives_stream {
                    text.push_str(r#"{"result":"#);
                }
                let writer = Writer::new(method.output.clone(), length, text);
                self.writer.insert(writer)
            }
        };
        let progress = writer.write(&mut self.input, text, PIECE)?;
        if progress == Progress::Done {
            self.writer = None;
            if method.gives_stream {
                text.push_str("}\n");
            }
        }
        Ok(progress)
    }
}

/// The bytes of a frame, or the error in its trailers.
fn data(frame: Frame<Bytes>) -> Result<Bytes, Status> {
    frame.into_data().or_else(|frame| {
        let trailers = frame.into_trailers().unwrap_or_default();
        match Status::from_header_map(&trailers) {
            Some(status) if status.code() != tonic::Code::Ok => Err(status),
            _ => Ok(Bytes::new()),
        }
    })
}

impl http_body::Body for Answer {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(text) = self.before.take() {
            return Poll::Ready(Some(Ok(Frame::data(text))));
        }
        let text = ready!(self.poll_chunk(cx)).unwrap_or_else(|status| {
            // The HTTP status was sent already, so the error becomes the last line.
            self.has_ended = true;
            Some(error::line(&status).into())
        });
        Poll::Ready(text.map(|text| Ok(Frame::data(text))))
    }
}
