//! Detection of a connection's first request. axum reports none to its listener, and sets no deadline itself.

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const HEADERS_FRAME: u8 = 1;
/// The flags and the stream, which follow the length and the type of a frame.
const REST_OF_FRAME_HEADER: u32 = 5;

/// The position in the bytes before the first request is complete.
#[derive(Clone, Copy, Debug)]
pub(super) enum FirstRequest {
    /// So many bytes match the preface of HTTP/2.
    Preface(usize),
    /// The head of an HTTP/1 request.
    Head { is_line_empty: bool },
    /// So many bytes of a frame's length have arrived.
    Frame { read: u8, length: u32 },
    /// So many bytes remain of a frame that is no request.
    Skip(u32),
}

impl FirstRequest {
    pub(super) const START: Self = Self::Preface(0);
    const FRAME: Self = Self::Frame { read: 0, length: 0 };

    /// Returns `None` once the request has arrived.
    pub(super) fn after_read(self, bytes: &[u8]) -> Option<Self> {
        bytes.iter().copied().try_fold(self, Self::after_byte)
    }

    /// A server that writes has understood its client, for example through TLS. Only HTTP/2 writes before a request.
    pub(super) fn after_write(self) -> Option<Self> {
        matches!(self, Self::Frame { .. } | Self::Skip(_)).then_some(self)
    }

    fn after_byte(self, byte: u8) -> Option<Self> {
        Some(match (self, byte) {
            // The server skips empty lines before a request.
            (Self::Preface(0), b'\r' | b'\n') => self,
            (Self::Preface(read), _) if PREFACE[read..] == [byte] => Self::FRAME,
            (Self::Preface(read), _) if PREFACE[read] == byte => Self::Preface(read + 1),
            (Self::Head { is_line_empty }, b'\n') if is_line_empty => return None,
            (Self::Head { .. }, b'\r') => self,
            (Self::Preface(_) | Self::Head { .. }, _) => Self::Head {
                is_line_empty: byte == b'\n',
            },
            (Self::Frame { read: 3, .. }, HEADERS_FRAME) => return None,
            (Self::Frame { read: 3, length }, _) => Self::Skip(length + REST_OF_FRAME_HEADER),
            (Self::Frame { read, length }, _) => Self::Frame {
                read: read + 1,
                length: length << 8 | u32::from(byte),
            },
            (Self::Skip(1), _) => Self::FRAME,
            (Self::Skip(left), _) => Self::Skip(left - 1),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_byte_completes_a_request() {
        let settings = b"\0\0\x06\x04\0\0\0\0\0\0\x01\0\x01\x01\x01";
        let http2 = [PREFACE, settings, b"\0\0\x09\x01"].concat();
        let post = b"POST / HTTP/1.1\r\nHost: a\r\n\r\n";
        for request in [&http2[..], post, b"\r\n\r\nGET / HTTP/1.0\n\n"] {
            let (start, last) = request.split_at(request.len() - 1);
            let waiting = FirstRequest::START.after_read(start).unwrap();
            assert!(waiting.after_read(last).is_none(), "{waiting:?}");
        }
    }
}
