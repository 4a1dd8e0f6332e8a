//! The messages of a replication stream and of its plugin `pgoutput`, protocols 1 and 2.

use std::time::{Duration, SystemTime};

use crate::connection::fields::Fields;
use crate::error::Error;

/// PostgreSQL counts time from the year 2000.
const EPOCH: Duration = Duration::from_secs(946_684_800);

/// The content of one `CopyData`.
pub(crate) enum Frame<'a> {
    Data(Fields<'a>),
    Keepalive { position: u64, wants_reply: bool },
}

impl<'a> Frame<'a> {
    pub(crate) fn parse(mut data: Fields<'a>) -> Result<Self, Error> {
        let kind = data.u8()?;
        let position = data.u64()?;
        // A time, which another position precedes in data.
        data.bytes(if kind == b'w' { 16 } else { 8 })?;
        match kind {
            b'w' => Ok(Self::Data(data)),
            b'k' => Ok(Self::Keepalive {
                position,
                wants_reply: data.u8()? == 1,
            }),
            _ => Err(Error::malformed()),
        }
    }
}

pub(crate) enum Message<'a> {
    Begin(Begin),
    /// `streamed` is the id of a transaction that has come in blocks. `end` follows the commit's record.
    Commit {
        streamed: Option<u32>,
        end: u64,
    },
    BlockStart {
        xid: u32,
    },
    BlockEnd,
    Abort {
        xid: u32,
        subtransaction: u32,
    },
    Relation(Relation<'a>),
    /// A type that is not built in. For a domain, `builtin` names a base type that is.
    Type {
        oid: u32,
        builtin: Option<&'a [u8]>,
    },
    Change(Change<'a>),
    Truncate(Vec<u32>),
    /// From `pg_logical_emit_message`, which has returned `position`.
    Emitted {
        position: u64,
        prefix: &'a [u8],
        content: &'a [u8],
    },
    Origin,
}

#[derive(Clone, Copy)]
pub(crate) struct Begin {
    /// The start of the commit's record.
    pub(crate) commit: u64,
    pub(crate) time: SystemTime,
    pub(crate) xid: u32,
}

/// A table, as it was when the next changes were made.
pub(crate) struct Relation<'a> {
    pub(crate) oid: u32,
    pub(crate) schema: &'a [u8],
    pub(crate) table: &'a [u8],
    /// Its `relreplident`.
    pub(crate) identity: u8,
    pub(crate) columns: Vec<Column<'a>>,
}

pub(crate) struct Column<'a> {
    pub(crate) name: &'a [u8],
    /// The oid of its declared type.
    pub(crate) kind: u32,
    /// Whether it is a part of the replica identity.
    pub(crate) is_flagged: bool,
}

/// An insert, an update or a delete.
pub(crate) struct Change<'a> {
    pub(crate) oid: u32,
    /// `I`, `U` or `D`.
    pub(crate) kind: u8,
    tuples: Fields<'a>,
}

impl<'a> Message<'a> {
    /// Within a block, this also returns the transaction or subtransaction to which the message belongs.
    pub(crate) fn parse(
        mut data: Fields<'a>,
        is_in_block: bool,
    ) -> Result<(Self, Option<u32>), Error> {
        let kind = data.u8()?;
        let writer = (is_in_block && b"RYIUDTM".contains(&kind))
            .then(|| data.u32())
            .transpose()?;
        let message = match kind {
            b'B' => Self::Begin(Begin {
                commit: data.u64()?,
                time: time(data.u64()?),
                xid: data.u32()?,
            }),
            b'C' | b'c' => {
                let streamed = (kind == b'c').then(|| data.u32()).transpose()?;
                // Flags, and the start of the commit's record.
                data.bytes(9)?;
                Self::Commit {
                    streamed,
                    end: data.u64()?,
                }
            }
            b'S' => Self::BlockStart { xid: data.u32()? },
            b'E' => Self::BlockEnd,
            b'A' => Self::Abort {
                xid: data.u32()?,
                subtransaction: data.u32()?,
            },
            b'R' => Self::Relation(Relation::parse(data)?),
            b'Y' => {
                let oid = data.u32()?;
                let is_builtin = data.text()?.is_empty();
                Self::Type {
                    oid,
                    builtin: is_builtin.then_some(data.text()?),
                }
            }
            b'I' | b'U' | b'D' => Self::Change(Change {
                oid: data.u32()?,
                kind,
                tuples: data,
            }),
            b'T' => {
                let count = data.u32()?;
                let _options = data.u8()?;
                Self::Truncate((0..count).map(|_| data.u32()).collect::<Result<_, _>>()?)
            }
            b'M' => {
                let _is_transactional = data.u8()?;
                Self::Emitted {
                    position: data.u64()?,
                    prefix: data.text()?,
                    content: data.value()?.unwrap_or_default(),
                }
            }
            b'O' => Self::Origin,
            _ => return Err(Error::malformed()),
        };
        Ok((message, writer))
    }
}

/// A time that this system cannot represent becomes the start of 1970.
fn time(micros: u64) -> SystemTime {
    let since_1970 = (EPOCH.as_micros() as u64).saturating_add_signed(micros.cast_signed());
    SystemTime::UNIX_EPOCH
        .checked_add(Duration::from_micros(since_1970))
        .unwrap_or(SystemTime::UNIX_EPOCH)
}

impl<'a> Relation<'a> {
    fn parse(mut data: Fields<'a>) -> Result<Self, Error> {
        let mut relation = Self {
            oid: data.u32()?,
            schema: data.text()?,
            table: data.text()?,
            identity: data.u8()?,
            columns: Vec::new(),
        };
        for _ in 0..data.u16()? {
            let is_flagged = data.u8()? & 1 == 1;
            relation.columns.push(Column {
                name: data.text()?,
                kind: data.u32()?,
                is_flagged,
            });
            let _modifier = data.u32()?;
        }
        Ok(relation)
    }
}

impl<'a> Change<'a> {
    pub(crate) fn size(&self) -> usize {
        self.tuples.0.len()
    }

    /// Returns the old tuple and the new one. Each must have at least `width` columns.
    pub(crate) fn tuples(mut self, width: usize) -> Result<[Option<Vec<Datum<'a>>>; 2], Error> {
        let mut tuples = [None, None];
        while !self.tuples.0.is_empty() {
            let is_new = self.tuples.u8()? == b'N';
            tuples[usize::from(is_new)] = Some(tuple(&mut self.tuples, width)?);
        }
        Ok(tuples)
    }
}

/// A column as the server sends it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Datum<'a> {
    Null,
    /// A large value that an update did not touch.
    Unchanged,
    Text(&'a [u8]),
}

fn tuple<'a>(message: &mut Fields<'a>, width: usize) -> Result<Vec<Datum<'a>>, Error> {
    let mut data = Vec::with_capacity(width);
    for _ in 0..message.u16()? {
        data.push(match message.u8()? {
            b'n' => Datum::Null,
            b'u' => Datum::Unchanged,
            b't' => message.value()?.map_or(Datum::Null, Datum::Text),
            _ => return Err(Error::malformed()),
        });
    }
    Some(data)
        .filter(|data| data.len() >= width)
        .ok_or_else(Error::malformed)
}
