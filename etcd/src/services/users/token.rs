//! The token in the metadata of a call.

use tonic::metadata::{AsciiMetadataValue, MetadataMap};

/// The token that a client sends in the metadata of a call, if it sends one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Token(Option<AsciiMetadataValue>);

impl Token {
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        let token = metadata.get("token");
        Self(token.or_else(|| metadata.get("authorization")).cloned())
    }

    /// Adds it to the metadata of another call.
    #[cfg(feature = "proxy")]
    pub(crate) fn add_to(&self, metadata: &mut MetadataMap) {
        if let Some(token) = &self.0 {
            metadata.insert("token", token.clone());
        }
    }

    pub(super) fn value(&self) -> Option<&AsciiMetadataValue> {
        self.0.as_ref()
    }
}

/// A token without the `Bearer` that HTTP clients put before it.
pub(super) fn without_scheme(token: &str) -> &str {
    match token.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim_start(),
        _ => token,
    }
}
