//! The values in the DER of certificates and revocation lists.
//!
//! Clients send certificates that nothing has verified. `yasna`, which encodes our keys, panics when it skips a value
//! whose length overflows, and webpki reads neither version 1 nor a subject's names.

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const SEQUENCE: u8 = 0x30;
/// The tag of a certificate's version, which may be missing.
pub(super) const VERSION: u8 = 0xa0;

/// The values of a sequence: each with its tag. Ends at the first that is cut off.
pub(crate) struct Values<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Values<'a> {
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (&tag, rest) = self.0.split_first()?;
        let (&first, rest) = rest.split_first()?;
        // A long length has its own length in front.
        let digits = if first < 0x80 { 0 } else { first & 0x7f };
        let (digits, rest) = rest.split_at_checked(digits.into())?;
        let length = match digits.len() {
            0 => first.into(),
            1..=4 => digits
                .iter()
                .fold(0, |length, digit| length << 8 | usize::from(*digit)),
            _ => return None,
        };
        let (value, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, value))
    }
}
