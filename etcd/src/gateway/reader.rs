//! Reads JSON as an encoded message, without a value of its own for each part of it: many small ones would
//! take a multiple of the text.

use std::borrow::Cow;
use std::fmt;

use base64::alphabet::{self, Alphabet};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use base64::{DecodeError, Engine as _};
use bytes::BufMut;
use prost::encoding::{WireType, encode_key, encode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use serde::de::{DeserializeSeed, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};

const STANDARD: GeneralPurpose = engine(&alphabet::STANDARD);
const FOR_URLS: GeneralPurpose = engine(&alphabet::URL_SAFE);

const fn engine(letters: &Alphabet) -> GeneralPurpose {
    let config = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    GeneralPurpose::new(letters, config)
}

/// Skips line ends, as Go does: the `base64` command wraps its output.
fn decode_base64(text: &str, out: &mut Vec<u8>) -> Result<(), DecodeError> {
    let has = |letters: [char; 2]| letters.iter().any(|letter| text.contains(*letter));
    let engine = if has(['-', '_']) { FOR_URLS } else { STANDARD };
    if has(['\r', '\n']) {
        engine.decode_vec(text.replace(['\r', '\n'], ""), out)
    } else {
        engine.decode_vec(text, out)
    }
}

/// Appends the encoded message to `out`.
pub(super) struct Message<'a> {
    pub(super) message: &'a MessageDescriptor,
    pub(super) out: &'a mut Vec<u8>,
}

impl<'de> DeserializeSeed<'de> for Message<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Message<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an object with the fields of {}", self.message.name())
    }

    /// `null` is an empty message.
    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<(), A::Error> {
        let mut seen: Vec<FieldDescriptor> = Vec::new();
        while let Some(name) = map.next_key::<Cow<'_, str>>()? {
            let field = self.message.get_field_by_name(&name);
            let Some(field) = field.or_else(|| self.message.get_field_by_json_name(&name)) else {
                map.next_value::<IgnoredAny>()?;
                continue;
            };
            let before = self.out.len();
            map.next_value_seed(Field {
                field: &field,
                is_element: false,
                out: self.out,
            })?;
            if self.out.len() == before {
                // It is null, or an empty list.
                continue;
            }
            if let Some(other) = seen.iter().find(|other| excludes(other, &field)) {
                let (one, other) = (field.name(), other.name());
                return Err(Error::custom(format!("{one} cannot follow {other}")));
            }
            seen.push(field);
        }
        Ok(())
    }
}

/// Whether a message can have only one of them.
fn excludes(one: &FieldDescriptor, other: &FieldDescriptor) -> bool {
    let union = one.containing_oneof();
    one == other || (union.is_some() && union == other.containing_oneof())
}

/// Appends a field, or an element of a list.
struct Field<'a> {
    field: &'a FieldDescriptor,
    is_element: bool,
    out: &'a mut Vec<u8>,
}

impl Field<'_> {
    fn mismatch<E: Error>(&self, found: impl fmt::Display) -> E {
        E::custom(format!("{found} is not {}", Expected(self)))
    }

    /// A list has its brackets even if it has one element.
    fn check<E: Error>(&self, value: impl fmt::Display) -> Result<(), E> {
        if self.field.is_list() && !self.is_element {
            return Err(self.mismatch(value));
        }
        Ok(())
    }

    fn put_number<E: Error>(self, number: i128) -> Result<(), E> {
        let bits = match self.field.kind() {
            Kind::Int64 => i64::try_from(number).ok().map(i64::cast_unsigned),
            Kind::Uint64 => u64::try_from(number).ok(),
            Kind::Uint32 => u32::try_from(number).ok().map(u64::from),
            Kind::Int32 | Kind::Enum(_) => {
                let number = i32::try_from(number).ok();
                number.map(|number| i64::from(number).cast_unsigned())
            }
            _ => {
                return Err(self.mismatch("a number"));
            }
        };
        let name = self.field.name();
        let bits = bits.ok_or_else(|| E::custom(format!("{number} is too large for {name}")))?;
        self.put_varint(bits);
        Ok(())
    }

    fn put_varint(self, bits: u64) {
        encode_key(self.field.number(), WireType::Varint, self.out);
        encode_varint(bits, self.out);
    }

    /// Puts what `write` appends, with its length before it.
    fn put_bytes<E>(self, write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<(), E> {
        encode_key(self.field.number(), WireType::LengthDelimited, self.out);
        let start = self.out.len();
        write(self.out)?;
        let mut length = [0; 10];
        let mut rest = &mut length[..];
        encode_varint((self.out.len() - start) as u64, &mut rest);
        let left = rest.remaining_mut();
        let used = length.len() - left;
        self.out
            .splice(start..start, length[..used].iter().copied());
        Ok(())
    }
}

impl<'de> DeserializeSeed<'de> for Field<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<(), D::Error> {
        json.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Field<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", Expected(self))
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        Ok(())
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.check(value)?;
        if self.field.kind() != Kind::Bool {
            return Err(self.mismatch(value));
        }
        self.put_varint(value.into());
        Ok(())
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.check(value)?;
        self.put_number(value.into())
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.check(value)?;
        self.put_number(value.into())
    }

    /// A whole number may be written as `2.0` or `2e3`.
    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        /// From here on not every whole number has a value of its own.
        const EXACT: f64 = (1_u64 << 53) as f64;
        self.check(value)?;
        if value.fract() != 0.0 || value.abs() > EXACT {
            return Err(self.mismatch(value));
        }
        self.put_number(value as i128)
    }

    fn visit_str<E: Error>(self, value: &str) -> Result<(), E> {
        self.check(format_args!("{value:?}"))?;
        match self.field.kind() {
            Kind::String => self.put_bytes(|out| {
                out.extend_from_slice(value.as_bytes());
                Ok(())
            }),
            Kind::Bytes => {
                let name = self.field.name().to_owned();
                self.put_bytes(|out| {
                    let decoded = decode_base64(value, out);
                    decoded.map_err(|error| E::custom(format!("{name} is not base64: {error}")))
                })
            }
            Kind::Enum(names) => match names.get_value_by_name(value) {
                Some(known) => self.put_number(known.number().into()),
                None => {
                    let known: Vec<_> = names.values().map(|it| it.name().to_owned()).collect();
                    let (name, known) = (self.field.name(), known.join(", "));
                    Err(Error::custom(format!(
                        "{name} is {value:?}, but must be one of {known}"
                    )))
                }
            },
            Kind::Int32 | Kind::Int64 | Kind::Uint32 | Kind::Uint64 => match value.parse() {
                Ok(number) => self.put_number(number),
                Err(_) => Err(self.mismatch(format_args!("{value:?}"))),
            },
            _ => Err(self.mismatch(format_args!("{value:?}"))),
        }
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<(), A::Error> {
        if !self.field.is_list() || self.is_element {
            return Err(self.mismatch("a list"));
        }
        loop {
            let element = Field {
                field: self.field,
                is_element: true,
                out: self.out,
            };
            if elements.next_element_seed(element)?.is_none() {
                return Ok(());
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<(), A::Error> {
        match self.field.kind() {
            Kind::Message(message) if self.is_element || !self.field.is_list() => {
                self.put_bytes(|out| {
                    let message = &message;
                    Message { message, out }.visit_map(map)
                })
            }
            _ => Err(self.mismatch("an object")),
        }
    }
}

/// What a field takes, in words.
struct Expected<'a, 'b>(&'a Field<'b>);

impl fmt::Display for Expected<'_, '_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let field = self.0.field;
        let name = field.name();
        if field.is_list() && !self.0.is_element {
            return write!(f, "a list, as {name} is");
        }
        let kind = match field.kind() {
            Kind::Bool => "true or false",
            Kind::String => "a string",
            Kind::Bytes => "a string of base64",
            Kind::Enum(_) => "a name or a number",
            Kind::Message(_) => "an object",
            _ => "a whole number",
        };
        write!(f, "{kind}, as {name} is")
    }
}
