//! The fields of a certificate that logins, revocation and error messages need.

use super::der::{SEQUENCE, VERSION, Values};

/// The identifier of a common name.
const COMMON_NAME: [u8; 3] = [0x55, 0x04, 0x03];

/// The identifier of the curve P-521.
const P521: [u8; 5] = [0x2b, 0x81, 0x04, 0x00, 0x23];

/// The fields of an X.509 certificate, each without its tag and length. Parsing verifies nothing.
pub(crate) struct Certificate<'a> {
    is_version_1: bool,
    pub(crate) serial: &'a [u8],
    pub(crate) issuer: &'a [u8],
    pub(crate) subject: &'a [u8],
    pub(crate) key_algorithm: &'a [u8],
    pub(crate) key: &'a [u8],
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let (_, certificate) = Values(der).next()?;
        let (_, signed) = Values(certificate).next()?;
        let mut fields = Values(signed).peekable();
        let version = fields.next_if(|(tag, _)| *tag == VERSION);
        let (_, serial) = fields.next()?;
        // After the algorithm of the signature.
        let (_, issuer) = fields.nth(1)?;
        // After the dates.
        let (_, subject) = fields.nth(1).filter(|(tag, _)| *tag == SEQUENCE)?;
        let mut key = Values(fields.next()?.1);
        Some(Self {
            is_version_1: version.is_none(),
            serial,
            issuer,
            subject,
            key_algorithm: key.next()?.1,
            // A bit string starts with the number of its unused bits.
            key: key.next()?.1.get(1..)?,
        })
    }

    /// Why a client or the server cannot use this certificate although etcd can, and the remedy.
    pub(crate) fn unsupported(&self) -> Option<&'static str> {
        let version = "is X.509 version 1, which is not supported: issue it again with an extension, such as \
                       subjectAltName (`openssl x509 -req -extfile FILE`)";
        let version = self.is_version_1.then_some(version);
        version.or_else(|| self.unsupported_key())
    }

    /// The same for a trusted CA, which may have any version.
    pub(crate) fn unsupported_key(&self) -> Option<&'static str> {
        let reason = "has a P-521 key, which is not supported: use P-256, P-384, Ed25519 or RSA";
        self.key_algorithm.ends_with(&P521).then_some(reason)
    }
}

/// The common name of a certificate's subject, the last one if there are several. `None` if it has none, or one
/// that is no text.
pub(crate) fn common_name(certificate: &[u8]) -> Option<String> {
    let subject = Certificate::parse(certificate)?.subject;
    let attributes = Values(subject).flat_map(|(_, set)| Values(set));
    let names = attributes.filter_map(|(_, attribute)| {
        let mut parts = Values(attribute);
        let (_, kind) = parts.next()?;
        let (_, name) = parts.next()?;
        (kind == COMMON_NAME).then_some(name)
    });
    String::from_utf8(names.last()?.to_vec()).ok()
}
