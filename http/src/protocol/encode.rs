//! The events that a server sends.

use std::time::Duration;
use std::{fmt, io};

use base64::prelude::{BASE64_STANDARD, Engine};
use kvwatch::mirror::Entry;
use kvwatch::{Bookmark, Change, EventRef, Lagged, Lineage, PrevValue};
use serde::{Serialize, Serializer as _};
use serde_json::ser::{Formatter, Serializer};

use super::{Liveness, Proof, VERSION};

pub(crate) struct Hello {
    /// The hub's newest revision, and its epoch.
    pub(crate) newest: Bookmark,
    pub(crate) heartbeat: Duration,
    pub(crate) has_state: bool,
    pub(crate) liveness: Liveness,
    pub(crate) lineage: Option<Lineage>,
    /// The selectors that the server chose, as a query.
    pub(crate) keys: Option<String>,
    pub(crate) is_visitor: bool,
    /// The name of the hub, if the client wants it.
    pub(crate) hub: Option<String>,
    /// The outcome of the request's barrier. The error says why the source has none.
    pub(crate) synced: Option<Result<(), &'static str>>,
    /// The fields of a `types` event.
    pub(crate) types: Option<String>,
}

/// An event of a hub, or a change that a stream has made from several.
pub(crate) trait Sendable {
    fn key(&self) -> &[u8];
    fn value(&self) -> Option<&[u8]>;
    fn prev_value(&self) -> PrevValue<&[u8]>;
    fn to_change(&self) -> Change;
}

impl Sendable for EventRef<'_> {
    fn key(&self) -> &[u8] {
        EventRef::key(self)
    }

    fn value(&self) -> Option<&[u8]> {
        EventRef::value(self).map(|value| &**value)
    }

    fn prev_value(&self) -> PrevValue<&[u8]> {
        EventRef::prev_value(self).map(|value| &**value)
    }

    fn to_change(&self) -> Change {
        EventRef::to_change(self)
    }
}

impl Sendable for &Change {
    fn key(&self) -> &[u8] {
        Change::key(self)
    }

    fn value(&self) -> Option<&[u8]> {
        Change::value(self).map(|value| &**value)
    }

    fn prev_value(&self) -> PrevValue<&[u8]> {
        Change::prev_value(self).as_ref().map(|value| &**value)
    }

    fn to_change(&self) -> Change {
        Change::clone(self)
    }
}

/// Appends events to a buffer.
#[derive(Debug, Default)]
pub(crate) struct Encoder {
    buffer: Vec<u8>,
}

impl Encoder {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let buffer = Vec::with_capacity(bytes);
        Self { buffer }
    }

    pub(crate) fn len(&self) -> usize {
        self.buffer.len()
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.buffer
    }

    pub(crate) fn hello(&mut self, hello: &Hello, start: Option<Bookmark>, proof: Option<Proof>) {
        self.begin("hello\nretry: 1000", start);
        let Bookmark { epoch, revision } = hello.newest;
        let (heartbeat, state) = (hello.heartbeat.as_millis(), hello.has_state);
        write!(self, r#""version":{VERSION},"epoch":"{epoch:x}","#);
        write!(self, r#""revision":"{revision}","#);
        write!(self, r#""heartbeat":{heartbeat},"state":{state}"#);
        if hello.liveness != Liveness::Live {
            self.raw(",");
            self.liveness(hello.liveness);
        }
        if let Some(lineage) = &hello.lineage {
            write!(self, r#","lineage":"{lineage}""#);
        }
        if let Some(keys) = &hello.keys {
            write!(self, r#","keys":"{keys}""#);
        }
        if hello.is_visitor {
            self.raw(r#","visitor":true"#);
        }
        if let Some(hub) = &hello.hub {
            write!(self, r#","hub":"{hub}""#);
        }
        match hello.synced {
            Some(Ok(())) => self.raw(r#","synced":true"#),
            Some(Err(reason)) => self.field(",\"cannot_sync", Some(reason.as_bytes())),
            None => {}
        }
        if let Some(types) = &hello.types {
            write!(self, r#","types":{{{types}}}"#);
        }
        self.proof(proof);
        self.close();
    }

    pub(crate) fn status(&mut self, liveness: Liveness, proof: Option<Proof>) {
        self.begin("status", None);
        self.liveness(liveness);
        self.proof(proof);
        self.close();
    }

    fn liveness(&mut self, liveness: Liveness) {
        self.raw(match liveness {
            Liveness::Live => r#""stale":false"#,
            Liveness::Behind => r#""stale":true,"behind":true"#,
            Liveness::Stale => r#""stale":true"#,
        });
    }

    /// Rounds so that the proof gets older.
    fn proof(&mut self, proof: Option<Proof>) {
        let Some(proof) = proof else { return };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        write!(self, r#","fresh":{{"time":{}"#, millis(proof.time));
        if let Some(age) = proof.age {
            write!(self, r#","age":{}"#, millis(age).saturating_add(1));
        }
        write!(self, r#","stale_after":{}}}"#, millis(proof.stale_after));
    }

    /// Its empty id clears the position of a browser.
    pub(crate) fn reset(&mut self, reason: &str) {
        self.begin("reset\nid:", None);
        write!(self, r#""reason":"{reason}""#);
        self.close();
    }

    /// Writes entries until the buffer has `limit` bytes, but at least one. Returns the key of the next entry.
    pub(crate) fn state<'a>(
        &mut self,
        entries: impl Iterator<Item = (&'a [u8], &'a Entry)>,
        limit: usize,
    ) -> Option<&'a [u8]> {
        let mut entries = entries.peekable();
        entries.peek()?;
        self.begin("state", None);
        self.raw(r#""entries":["#);
        while let Some((key, entry)) = entries.next() {
            self.field("{\"key", Some(key));
            self.field(",\"value", Some(entry.value()));
            write!(self, r#","revision":"{}"}}"#, entry.revision());
            if self.len() >= limit || entries.peek().is_none() {
                break;
            }
            self.raw(",");
        }
        self.raw("]");
        self.close();
        entries.next().map(|(key, _)| key)
    }

    /// Names runs of the client's rows in place of their entries.
    pub(crate) fn keep(&mut self, first: usize, last: usize) {
        self.begin("keep", None);
        write!(self, r#""first":{first},"last":{last}"#);
        self.close();
    }

    pub(crate) fn types(&mut self, fields: &str) {
        self.begin("types", None);
        self.raw(fields);
        self.close();
    }

    pub(crate) fn ready(&mut self, at: Bookmark, window: Option<&str>) {
        self.begin("ready", Some(at));
        write!(self, r#""revision":"{}""#, at.revision);
        if let Some(window) = window {
            self.field(",\"window", Some(window.as_bytes()));
        }
        self.close();
    }

    /// A transaction, or a part of one.
    pub(crate) fn changes(
        &mut self,
        at: Bookmark,
        events: impl Iterator<Item: Sendable>,
        has_more: bool,
    ) {
        self.begin("changes", (!has_more).then_some(at));
        write!(self, r#""revision":"{}","changes":["#, at.revision);
        for (nth, event) in events.enumerate() {
            self.raw(if nth == 0 { "" } else { "," });
            self.field("{\"key", Some(event.key()));
            self.field(",\"value", event.value());
            match event.prev_value() {
                PrevValue::Value(prev) => self.field(",\"prev", Some(prev)),
                PrevValue::Absent => self.field(",\"prev", None),
                PrevValue::Unavailable => {}
            }
            self.raw("}");
        }
        self.raw(if has_more { r#"],"more":true"# } else { "]" });
        self.close();
    }

    pub(crate) fn lagged(&mut self, epoch: u64, lagged: Lagged) {
        let (first, revision, heals) = (lagged.first, lagged.last, lagged.heals);
        self.begin("lagged", (!heals).then_some(Bookmark { epoch, revision }));
        write!(self, r#""first":"{first}","last":"{revision}","#);
        write!(self, r#""heals":{heals}"#);
        self.close();
    }

    pub(crate) fn progress(&mut self, at: Option<Bookmark>, proof: Option<Proof>) {
        self.begin("progress", at);
        if let Some(at) = at {
            write!(self, r#""revision":"{}""#, at.revision);
            self.proof(proof);
        }
        self.close();
    }

    pub(crate) fn end(&mut self, reason: &str, at: Option<Bookmark>) {
        self.begin("end\nretry: 1000", at);
        write!(self, r#""reason":"{reason}""#);
        self.close();
    }

    fn begin(&mut self, event: &str, id: Option<Bookmark>) {
        self.raw("event: ");
        self.raw(event);
        if let Some(id) = id {
            write!(self, "\nid: {id}");
        }
        self.raw("\ndata: {");
    }

    fn close(&mut self) {
        self.raw("}\n\n");
    }

    /// Writes text as a JSON string, and other bytes as base64. `start` ends within the field's name.
    fn field(&mut self, start: &str, bytes: Option<&[u8]>) {
        self.raw(start);
        let Some(bytes) = bytes else {
            return self.raw("\":null");
        };
        match str::from_utf8(bytes) {
            Ok(text) => {
                self.raw("\":");
                let mut json = Serializer::with_formatter(&mut self.buffer, OneLine);
                json.serialize_str(text).expect("a vector takes any string");
            }
            Err(_) => write!(self, "64\":\"{}\"", BASE64_STANDARD.encode(bytes)),
        }
    }

    fn raw(&mut self, text: &str) {
        self.buffer.extend_from_slice(text.as_bytes());
    }

    /// Lets `write!` work without a result.
    fn write_fmt(&mut self, text: fmt::Arguments<'_>) {
        io::Write::write_fmt(&mut self.buffer, text).expect("a vector takes any text");
    }
}

/// JSON that is safe within one line of a stream.
pub(crate) fn to_line(value: &impl Serialize) -> String {
    let mut line = Vec::new();
    let mut json = Serializer::with_formatter(&mut line, OneLine);
    value.serialize(&mut json).expect("all keys are text");
    String::from_utf8(line).expect("JSON is UTF-8")
}

/// Also escapes the line breaks of Unicode, at which some clients split lines.
struct OneLine;

impl Formatter for OneLine {
    fn write_string_fragment<W: io::Write + ?Sized>(
        &mut self,
        out: &mut W,
        text: &str,
    ) -> io::Result<()> {
        let mut written = 0;
        // These bytes start the characters in question.
        for at in memchr::memchr2_iter(0xc2, 0xe2, text.as_bytes()) {
            if let Some(found @ ('\u{85}' | '\u{2028}' | '\u{2029}')) = text[at..].chars().next() {
                out.write_all(&text.as_bytes()[written..at])?;
                write!(out, "\\u{:04x}", u32::from(found))?;
                written = at + found.len_utf8();
            }
        }
        out.write_all(&text.as_bytes()[written..])
    }
}
