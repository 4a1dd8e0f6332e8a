//! Groups, and their keys in the hub. No other file spells or parses them.
//!
//! A group is a rule with a value, such as `1:7,` for rule 1 and team 7. A row that inherits by rule 2 has `2:1:7,`. A
//! group ends at its first comma. A row of a grouped table has its served key, and two more for each of its groups:
//!
//! | key | events | in the state |
//! | --- | --- | --- |
//! | [`CHANGES`], group, served key | each change of the row, as that group sees it | no |
//! | [`MEMBERS`], group, served key | when the row joins or leaves the group | yes, with an empty value |
//!
//! The state thus has each value once, however many groups a row has.

use std::borrow::Borrow;
use std::fmt;

use kvwatch_rows::encoding::{Cell, CellRef, print_column};

/// No table's keys start like these, because `%` starts two digits in upper case there.
pub(super) const CHANGES: &[u8] = b"%c";
pub(super) const MEMBERS: &[u8] = b"%m";
/// Separates the values of a tuple. No value contains it, for the same reason.
const AND: &str = "%;";

/// The values that a rule compares, as keys spell them. It is empty if the rule compares nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Tuple(Box<[u8]>);

impl Tuple {
    /// `None` if the cell matches nothing.
    pub(super) fn from_cell(cell: &Cell) -> Option<Self> {
        // Providers and frameworks write empty text for "none". The users who lack a value are no team.
        if matches!(cell.as_value(), CellRef::Null | CellRef::Text(b"")) {
            return None;
        }
        let mut value = Vec::new();
        print_column(cell.as_value(), &mut value);
        Some(Self(value.into()))
    }

    /// The values of a primary key, as it stands in a row's key.
    pub(super) fn from_primary_key(key: &[u8]) -> Self {
        let values = Vec::from_iter(key.split(|byte| *byte == b','));
        Self(values.join(AND.as_bytes()).into())
    }

    /// Appends the values of another tuple.
    pub(super) fn and(&self, rest: Self) -> Self {
        match (&*self.0, &*rest.0) {
            ([], _) => rest,
            (_, []) => self.clone(),
            (first, rest) => Self([first, AND.as_bytes(), rest].concat().into()),
        }
    }

    /// The tuple before a comma and other bytes, so that an ordered set keeps its entries together.
    pub(super) fn before(&self, rest: &[u8]) -> Box<[u8]> {
        [&self.0, &b","[..], rest].concat().into()
    }

    /// The tuple with which the rest of a key starts.
    pub(super) fn from_key(rest: &[u8]) -> Self {
        Self(
            rest.split(|byte| *byte == b',')
                .next()
                .unwrap_or_default()
                .into(),
        )
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn values(&self) -> Vec<String> {
        String::from_utf8_lossy(&self.0)
            .split(AND)
            .map(str::to_owned)
            .collect()
    }
}

/// Maps find a tuple by its bytes, so it must hash and compare as they do.
impl Borrow<[u8]> for Tuple {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

impl fmt::Display for Tuple {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.values()[..] {
            [only] => f.write_str(only),
            values => write!(f, "({})", values.join(", ")),
        }
    }
}

/// A rule with the values of its claims, followed by those of its membership, or by a group of its parent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group(Box<[u8]>);

impl Group {
    pub(super) fn new(rule: usize, values: &Tuple) -> Self {
        Self([&Self::start(rule)[..], &values.0].concat().into())
    }

    fn start(rule: usize) -> Vec<u8> {
        let mut start = Vec::new();
        print_column(CellRef::Integer(rule as i64), &mut start);
        start.push(b':');
        start
    }

    /// In bytes.
    pub(super) fn size(&self) -> usize {
        self.0.len()
    }

    pub(super) fn rule(&self) -> usize {
        let digits = self.0.iter().take_while(|byte| byte.is_ascii_digit());
        digits.fold(0, |id, digit| 10 * id + usize::from(digit - b'0'))
    }

    pub(super) fn values(&self) -> Tuple {
        Tuple(
            self.0
                .splitn(2, |byte| *byte == b':')
                .nth(1)
                .unwrap_or_default()
                .into(),
        )
    }

    /// The group as a value in the groups of its children.
    pub(super) fn inherited(&self) -> Tuple {
        Tuple(self.0.clone())
    }

    pub(super) fn from_inherited(value: &Tuple) -> Self {
        Self(value.0.clone())
    }

    /// The key under which the group sees the changes of a served key.
    pub(super) fn change_key(&self, served: &[u8]) -> Vec<u8> {
        [CHANGES, &self.0, b",", served].concat()
    }

    /// The key that lists a served key in the group.
    pub(super) fn member_key(&self, served: &[u8]) -> Vec<u8> {
        [MEMBERS, &self.0, b",", served].concat()
    }

    /// The start of the [member keys](Self::member_key) of all groups of a rule.
    pub(super) fn all_members(rule: usize) -> Vec<u8> {
        [MEMBERS, &Self::start(rule)].concat()
    }

    /// The group of a [change key](Self::change_key). `None` for other keys.
    pub(super) fn from_watched(key: &[u8]) -> Option<Self> {
        Some(Self(Tuple::from_key(key.strip_prefix(CHANGES)?).0))
    }
}

/// A watched key without its group, if it has one.
pub(super) fn served_key(key: &[u8]) -> &[u8] {
    let grouped = key.strip_prefix(CHANGES);
    let served = grouped.and_then(|rest| rest.splitn(2, |byte| *byte == b',').nth(1));
    served.unwrap_or(key)
}
