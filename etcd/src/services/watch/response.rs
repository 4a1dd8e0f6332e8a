//! Responses with events that are encoded already.

use kvwatch::Revision;
use prost::Message;
use prost::encoding::{self, WireType};

use super::chunks::Chunks;
use crate::header;
use crate::services::event_cache::EncodedEvent;
use crate::wire::etcdserverpb::WatchResponse;

/// The number of the field of [`WatchResponse`] that holds the events.
const EVENTS: u32 = 11;

/// A [`WatchResponse`] whose events are encoded already.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchStreamResponse {
    /// The response without its events.
    pub(crate) head: WatchResponse,
    /// The events, each framed by [`frame_event`].
    events: Chunks,
}

impl From<WatchResponse> for WatchStreamResponse {
    fn from(head: WatchResponse) -> Self {
        let events = Chunks::default();
        Self { head, events }
    }
}

impl WatchStreamResponse {
    /// Appends the response as a message of gRPC: a flag, the length, the head, and the events,
    /// which are the message's last field.
    pub(crate) fn append_to(self, chunks: &mut Chunks) {
        let head = self.head.encoded_len();
        let length = head + self.events.len();
        let mut start = Vec::with_capacity(5 + head);
        start.push(0);
        start.extend_from_slice(&(length as u32).to_be_bytes());
        self.head.encode_raw(&mut start);
        chunks.reserve(start.len() + self.events.len());
        chunks.push(&start);
        chunks.append(self.events);
    }
}

/// Appends one event, which `encode` appends to the buffer, with the key and length of the field
/// [`EVENTS`] in front. Returns the result of `encode`.
pub(crate) fn frame_event<T>(bytes: &mut Vec<u8>, encode: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    let start = bytes.len();
    let encoded = encode(bytes);
    let end = bytes.len();
    let length = end - start;
    encoding::encode_key(EVENTS, WireType::LengthDelimited, bytes);
    encoding::encode_varint(length as u64, bytes);
    // Moving an event by the two or three bytes of its frame costs less than computing its length
    // before it is encoded.
    let frame = bytes.len() - end;
    bytes[start..].rotate_right(frame);
    encoded
}

/// Collects the events of one response. If they have more than `max_bytes`, and the client accepts
/// fragments, they become several.
pub(crate) struct Fragments {
    watch_id: i64,
    accepted: bool,
    max_bytes: usize,
    responses: Vec<WatchStreamResponse>,
    events: Chunks,
    /// The number of events that are still to be added.
    remaining: usize,
    last_revision: Revision,
}

impl Fragments {
    /// For as many events as `events` says.
    pub(crate) fn new(watch_id: i64, accepted: bool, max_bytes: usize, events: usize) -> Self {
        Self {
            watch_id,
            accepted,
            max_bytes,
            remaining: events,
            responses: Vec::new(),
            events: Chunks::default(),
            last_revision: 0,
        }
    }

    pub(crate) fn add(&mut self, revision: Revision, event: EncodedEvent<'_>) {
        let is_full = self.events.len() + event.len() > self.max_bytes;
        if is_full && self.accepted && !self.events.is_empty() {
            self.end_response(true);
        }
        match event {
            EncodedEvent::Small(bytes) => {
                if self.events.is_empty() {
                    // Assumes that the remaining events have the size of this one.
                    let expected = bytes.len() * self.remaining;
                    self.events.reserve(expected.min(self.max_bytes));
                }
                self.events.push(bytes);
            }
            EncodedEvent::Large(bytes) => self.events.push_shared(bytes),
        }
        self.remaining = self.remaining.saturating_sub(1);
        self.last_revision = revision;
    }

    /// The header has the last event's revision: a client that resumes after the header's revision
    /// misses no event.
    fn end_response(&mut self, fragment: bool) {
        let head = WatchResponse {
            header: header::at_revision(self.last_revision),
            watch_id: self.watch_id,
            fragment,
            ..WatchResponse::default()
        };
        let events = std::mem::take(&mut self.events);
        self.responses.push(WatchStreamResponse { head, events });
    }

    /// The responses, and the revision of the last event.
    pub(crate) fn finish(mut self) -> (Vec<WatchStreamResponse>, Revision) {
        self.end_response(false);
        (self.responses, self.last_revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::mvccpb::{Event, KeyValue};

    fn event() -> Event {
        let kv = KeyValue {
            value: vec![0; 90].into(),
            ..KeyValue::default()
        };
        Event {
            kv: Some(kv),
            ..Event::default()
        }
    }

    /// The number of events and the fragment flag of each response to five events of 96 bytes. A
    /// response may have 250.
    fn fragments(accepted: bool) -> Vec<(usize, bool)> {
        let mut fragments = Fragments::new(3, accepted, 250, 5);
        let mut bytes = Vec::new();
        frame_event(&mut bytes, |bytes| event().encode(bytes).unwrap());
        for nth in 0..5 {
            fragments.add(
                7,
                match nth % 2 {
                    0 => EncodedEvent::Small(&bytes),
                    _ => EncodedEvent::Large(bytes.clone().into()),
                },
            );
        }
        let (responses, last) = fragments.finish();
        assert_eq!(last, 7);
        let shape = |response: WatchStreamResponse| {
            let mut chunks = Chunks::default();
            response.append_to(&mut chunks);
            let mut wire = Vec::new();
            while let Some(chunk) = chunks.pop(0) {
                wire.extend_from_slice(&chunk);
            }
            let (start, message) = wire.split_first_chunk::<5>().unwrap();
            assert_eq!(start[0], 0);
            assert_eq!(start[1..], (message.len() as u32).to_be_bytes());
            let read = WatchResponse::decode(message).unwrap();
            assert!(read.events.iter().all(|read| *read == event()));
            assert_eq!((read.watch_id, read.header.unwrap().revision), (3, 7));
            (read.events.len(), read.fragment)
        };
        responses.into_iter().map(shape).collect()
    }

    #[test]
    fn a_response_is_split_only_for_clients_that_accept_fragments() {
        assert_eq!(fragments(false), [(5, false)]);
        assert_eq!(fragments(true), [(2, true), (2, true), (1, false)]);
    }
}
