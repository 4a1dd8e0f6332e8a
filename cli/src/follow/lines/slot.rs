//! The lines of a slot's events.

use std::borrow::Cow;
use std::io::Write;

use bytes::Bytes;
use kvwatch::PrevValue;
use kvwatch_postgres::SlotEvent;

use super::{Line, Lines, plain, write_raw};
use crate::error::Error;
use crate::terminal::Escaped;

impl<W: Write> Lines<W> {
    pub(crate) fn slot_event(&mut self, event: &SlotEvent) -> Result<(), Error> {
        match event {
            SlotEvent::Put {
                commit,
                ordinal,
                key,
                row,
                is_insert,
                unchanged,
                prev,
                time,
                ..
            } => {
                let more = self
                    .commit_text
                    .get(*commit, *time)
                    .fields(*ordinal, &put_fields(*is_insert, unchanged));
                let prev = if *is_insert && self.wants_prev {
                    PrevValue::Absent
                } else {
                    known(prev.as_ref())
                };
                self.row(&Line {
                    prev,
                    more: &more,
                    ..plain("put", *commit, key, Some(row))
                })
            }
            SlotEvent::Delete {
                commit,
                ordinal,
                key,
                prev,
                time,
                ..
            } => {
                let more = self.commit_text.get(*commit, *time).fields(*ordinal, "");
                self.row(&Line {
                    prev: known(prev.as_ref()),
                    more: &more,
                    ..plain("delete", *commit, key, None)
                })
            }
            SlotEvent::State {
                commit, key, row, ..
            } => self.row(&plain("state", *commit, key, Some(row))),
            other => self.event_without_row(other),
        }
    }

    fn event_without_row(&mut self, event: &SlotEvent) -> Result<(), Error> {
        let line = match event {
            SlotEvent::Truncate { commit, table, .. } if self.is_terminal => {
                format!("{commit:>8}  truncate  {}\n", Escaped(table.as_bytes()))
            }
            SlotEvent::Truncate {
                commit,
                ordinal,
                table,
                time,
                ..
            } => {
                let table = field("table", &serde_json::json!(table));
                let more = self.commit_text.get(*commit, *time).fields(*ordinal, "");
                format!("{{\"type\":\"truncate\",\"revision\":\"{commit}\"{table}{more}}}\n")
            }
            SlotEvent::Commit { commit, time, .. } if self.has_commits && !self.is_terminal => {
                let time = &self.commit_text.get(*commit, *time).time;
                format!("{{\"type\":\"commit\",\"revision\":\"{commit}\"{time}}}\n")
            }
            SlotEvent::Commit { commit, .. } => return self.commit(*commit),
            SlotEvent::Reset { .. } => return self.reset("`install` has ordered a load"),
            SlotEvent::Ready { commit, .. } => return self.ready(*commit),
            _ => return Ok(()),
        };
        self.out.write_all(line.as_bytes()).map_err(Error::output)
    }

    fn row(&mut self, line: &Line<'_>) -> Result<(), Error> {
        self.key(line, true).map_err(Error::output)
    }
}

fn known(prev: Option<&Bytes>) -> PrevValue<&[u8]> {
    prev.map_or(PrevValue::Unavailable, |row| PrevValue::Value(row))
}

fn put_fields(is_insert: bool, unchanged: &[String]) -> Cow<'static, str> {
    let insert = if is_insert {
        r#","insert":true"#
    } else {
        r#","insert":false"#
    };
    if unchanged.is_empty() {
        return insert.into();
    }
    (insert.to_owned() + &field("unchanged", &serde_json::json!(unchanged))).into()
}

/// Returns a field, after its comma.
fn field(name: &str, value: &serde_json::Value) -> String {
    let mut text = Vec::new();
    write_raw(&mut text, name, &value.to_string()).expect("a vector takes all bytes");
    String::from_utf8_lossy(&text).into_owned()
}
