//! The errors of a client.

use std::error::Error;
use std::fmt;

/// The reason for which a client could not connect, is disconnected, or could not read a state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientError {
    /// The URL is unusable.
    #[non_exhaustive]
    Url {
        /// The rule that it breaks.
        message: String,
    },
    /// The token could not be obtained, or does not fit into a header.
    #[non_exhaustive]
    Token {
        /// The cause.
        message: String,
    },
    /// The server is unreachable or silent, or the connection has ended.
    #[non_exhaustive]
    Unreachable {
        /// The cause.
        message: String,
    },
    /// The trusted certificates are unusable, or the TLS handshake has failed.
    #[non_exhaustive]
    Tls {
        /// The cause.
        message: String,
    },
    /// The server, or a proxy in front of it, has refused the request.
    #[non_exhaustive]
    Refused {
        /// The HTTP status. It is 200 if the server has ended a stream with `refused`.
        status: u16,
        /// The server's explanation, without control characters. A proxy's is left out, because it may repeat the URL.
        message: String,
        /// The server's name for the error, such as `forbidden`. `None` if a proxy has answered in its place.
        code: Option<String>,
    },
    /// The response does not follow kvwatch's protocol.
    #[non_exhaustive]
    NotKvwatch {
        /// What was wrong with it.
        message: String,
    },
    /// A state is unusable: too large, of other keys than the hub follows, or of another history.
    #[non_exhaustive]
    State {
        /// The cause.
        message: String,
    },
    /// The client's thread or its hub could not be started.
    #[non_exhaustive]
    Start {
        /// The cause.
        message: String,
    },
    /// The client was closed or dropped.
    Closed,
}

impl ClientError {
    /// Whether the server itself refuses the client, and not just for the moment.
    pub(super) fn is_final(&self) -> bool {
        matches!(self, Self::Refused { status, code: Some(_), .. } if !matches!(status, 408 | 429 | 500..))
    }

    /// The server has ended the stream, for this reason of the protocol.
    pub(super) fn ended(reason: String) -> Self {
        match &*reason {
            "refused" => Self::Refused {
                status: 200,
                message: "it may no longer serve its data: see its log".to_owned(),
                code: Some(reason),
            },
            _ => Self::unreachable(format_args!("it ended the stream: {reason}")),
        }
    }

    /// Whether the server has given up on a barrier.
    pub(super) fn is_behind(&self) -> bool {
        matches!(self, Self::Unreachable { message } if message.contains("it ended the stream: behind"))
    }

    pub(super) fn unreachable(cause: impl fmt::Display) -> Self {
        let message = printable(cause);
        Self::Unreachable { message }
    }

    pub(super) fn not_kvwatch(cause: impl fmt::Display) -> Self {
        let message = printable(cause);
        Self::NotKvwatch { message }
    }

    pub(super) fn tls(cause: impl fmt::Display) -> Self {
        let message = printable(cause);
        Self::Tls { message }
    }

    pub(super) fn start(cause: impl fmt::Display) -> Self {
        let message = cause.to_string();
        Self::Start { message }
    }
}

/// Makes text that a server may have chosen fit for a log or a terminal.
pub(super) fn printable(text: impl fmt::Display) -> String {
    let replace = |it: char| if it.is_control() { ' ' } else { it };
    text.to_string().chars().take(500).map(replace).collect()
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Url { message } => write!(f, "the URL is unusable: {message}"),
            Self::Token { message } => write!(f, "the token is unusable: {message}"),
            Self::Unreachable { message } => write!(
                f,
                "the server is unreachable ({message}): check the URL, and that the server runs"
            ),
            Self::Tls { message } => write!(
                f,
                "TLS failed ({message}): check that the server uses https, and that its CA is trusted"
            ),
            Self::Refused {
                status: 200,
                message,
                ..
            } => write!(f, "the server has ended the stream, because {message}"),
            Self::Refused {
                status, message, ..
            } => {
                write!(f, "the request was refused with status {status}: {message}")
            }
            Self::NotKvwatch { message } => write!(
                f,
                "the response is not that of a kvwatch server ({message}): check the URL's port and path"
            ),
            Self::State { message } => write!(f, "the state is unusable: {message}"),
            Self::Start { message } => write!(f, "the client could not start: {message}"),
            Self::Closed => f.write_str("the client is closed"),
        }
    }
}

impl Error for ClientError {}
