//! The text of a PostgreSQL array.

/// Returns the members in the output of `array_out`, without NULLs. As for `ANY`, dimensions do not matter.
#[must_use]
pub fn parse_array(text: &[u8]) -> Option<Vec<Vec<u8>>> {
    // Bounds such as `[0:1]=` come before the first brace.
    let start = text.iter().position(|byte| *byte == b'{')?;
    let mut bytes = text[start..].iter().copied().peekable();
    let is_separator = |byte: &u8| b"{},".contains(byte);
    let mut members = Vec::new();
    while let Some(first) = bytes.find(|byte| !is_separator(byte)) {
        let mut member = Vec::new();
        if first == b'"' {
            loop {
                match bytes.next()? {
                    b'"' => break,
                    b'\\' => member.push(bytes.next()?),
                    byte => member.push(byte),
                }
            }
        } else {
            member.push(first);
            while let Some(byte) = bytes.next_if(|byte| !is_separator(byte)) {
                member.push(byte);
            }
            if member == b"NULL" {
                continue;
            }
        }
        members.push(member);
    }
    Some(members)
}
