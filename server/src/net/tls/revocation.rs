//! Certificate revocation lists of versions 1 and 2.
//!
//! webpki reads only version 2 with extensions, which a plain `openssl ca -gencrl` does not write. It also checks
//! no CA of the trusted file, and only the first list of each CA.

use std::collections::HashSet;
use std::time::UNIX_EPOCH;

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};

use super::pem::PemFile;
use crate::auth::Certificate;
use crate::auth::der::{INTEGER, SEQUENCE, Values};

/// The tags of the two types of time.
const TIMES: [u8; 2] = [0x17, 0x18];
/// The tag of a list's extensions.
const EXTENSIONS: u8 = 0xa0;
/// The flag of a critical extension.
const CRITICAL: (u8, &[u8]) = (0x01, &[0xff]);
/// The identifiers of two extensions: `deltaCRLIndicator` and `issuingDistributionPoint`.
const DELTA: &[u8] = &[0x55, 0x1d, 27];
const SCOPE: &[u8] = &[0x55, 0x1d, 28];
/// The fields of a scope that leave no client out: `distributionPoint` and `onlyContainsUserCerts`.
const CLIENT_SCOPES: [u8; 2] = [0xa0, 0x81];

/// The lists of a file.
#[derive(Debug)]
pub(super) struct Revocations {
    lists: Vec<List>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct List {
    issuer: Vec<u8>,
    serials: HashSet<Vec<u8>>,
    /// Whether a client that it does not name is valid. Other lists can only revoke.
    is_complete: bool,
    /// As `YYYYMMDDHHMMSSZ`.
    next_update: Option<Vec<u8>>,
    signed: Vec<u8>,
    algorithm: Vec<u8>,
    signature: Vec<u8>,
}

impl Revocations {
    /// Reads PEM or DER.
    pub(super) fn read(
        file: &PemFile,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Result<Self, String> {
        let sections: Vec<CertificateRevocationListDer<'_>> = file.sections()?;
        let lists = if sections.is_empty() {
            List::parse(file.content()?).map(|list| vec![list])
        } else {
            sections.iter().map(|der| List::parse(der)).collect()
        };
        let remedy = "it is no certificate revocation list: write one with `openssl ca -gencrl`";
        let lists = lists.ok_or_else(|| file.unreadable(&remedy))?;
        Ok(Self { lists, algorithms })
    }

    /// Whether the CA of a list has promised a newer one by now.
    pub(super) fn has_expired_list(&self) -> bool {
        let now = rcgen::date_time_ymd(1970, 1, 1) + UNIX_EPOCH.elapsed().unwrap_or_default();
        let (year, month, day) = (now.year(), u8::from(now.month()), now.day());
        let (hour, minute, second) = now.to_hms();
        let now = format!("{year:04}{month:02}{day:02}{hour:02}{minute:02}{second:02}Z");
        let mut ends = self
            .lists
            .iter()
            .filter_map(|list| list.next_update.as_deref());
        ends.any(|end| end < now.as_bytes())
    }

    /// Whether a list revokes this certificate.
    pub(super) fn contain(&self, der: &[u8]) -> bool {
        Certificate::parse(der).is_some_and(|certificate| {
            let mut lists = self.of(certificate.issuer);
            lists.any(|list| list.serials.contains(certificate.serial))
        })
    }

    /// Whether the issuer of this certificate, which is among `authorities`, has signed a complete list.
    pub(super) fn cover<'a>(
        &self,
        der: &[u8],
        authorities: impl Iterator<Item = &'a CertificateDer<'a>>,
    ) -> bool {
        let Some(Certificate { issuer, .. }) = Certificate::parse(der) else {
            return false;
        };
        let authorities = authorities.filter_map(|der| Certificate::parse(der));
        let mut issuers = authorities.filter(|ca| ca.subject == issuer);
        let complete = || self.of(issuer).filter(|list| list.is_complete);
        issuers.any(|ca| complete().any(|list| self.has_signed(&ca, list)))
    }

    /// Removes the revoked CAs, and the CAs below them. Clients need not present a trusted CA, so a check of
    /// their chains would miss it.
    pub(super) fn remove_from(&self, trusted: &mut Vec<CertificateDer<'static>>) {
        let mut removed: Vec<_> = trusted.extract_if(.., |ca| self.contain(ca)).collect();
        while let Some(der) = removed.pop() {
            let Some(Certificate { subject, .. }) = Certificate::parse(&der) else {
                continue;
            };
            let is_renewed =
                |ca: &[u8]| Certificate::parse(ca).is_some_and(|ca| ca.subject == subject);
            let is_below =
                |ca: &[u8]| Certificate::parse(ca).is_some_and(|ca| ca.issuer == subject);
            if !trusted.iter().any(|ca| is_renewed(ca)) {
                removed.extend(trusted.extract_if(.., |ca| is_below(ca)));
            }
        }
    }

    fn of(&self, issuer: &[u8]) -> impl Iterator<Item = &List> {
        self.lists.iter().filter(move |list| list.issuer == issuer)
    }

    fn has_signed(&self, ca: &Certificate<'_>, list: &List) -> bool {
        self.algorithms.all.iter().any(|algorithm| {
            *algorithm.public_key_alg_id() == *ca.key_algorithm
                && *algorithm.signature_alg_id() == *list.algorithm
                && algorithm
                    .verify_signature(ca.key, &list.signed, &list.signature)
                    .is_ok()
        })
    }
}

impl List {
    /// Parses the structure of RFC 5280, section 5.1. `None` if anything is cut off, or follows the list.
    fn parse(der: &[u8]) -> Option<Self> {
        let [(SEQUENCE, list)] = all_values(der)?[..] else {
            return None;
        };
        let mut parts = Values(list);
        let (_, fields) = parts.next()?;
        let signed = &list[..list.len() - parts.0.len()];
        let mut fields = all_values(fields)?.into_iter().peekable();
        let _version = fields.next_if(|(tag, _)| *tag == INTEGER);
        // After the algorithm of the signature.
        let (_, issuer) = fields.nth(1)?;
        let _this_update = fields.next_if(|(tag, _)| TIMES.contains(tag))?;
        let next_update = fields.next_if(|(tag, _)| TIMES.contains(tag));
        let entries = fields.next_if(|(tag, _)| *tag == SEQUENCE);
        let entries = all_values(entries.unwrap_or_default().1)?;
        let serial = |(_, entry)| match Values(entry).next()? {
            (INTEGER, serial) => Some(serial.to_vec()),
            _ => None,
        };
        let extensions = match fields.next_if(|(tag, _)| *tag == EXTENSIONS) {
            Some((_, extensions)) => all_values(Values(extensions).next()?.1)?,
            None => Vec::new(),
        };
        let mut is_complete = true;
        for (_, extension) in extensions {
            is_complete &= !narrows(extension)?;
        }
        Some(Self {
            is_complete,
            next_update: next_update.map(|(_, time)| with_century(time)),
            issuer: issuer.to_vec(),
            serials: entries.into_iter().map(serial).collect::<Option<_>>()?,
            signed: signed.to_vec(),
            algorithm: parts.next()?.1.to_vec(),
            // A bit string starts with the number of its unused bits.
            signature: parts.next()?.1.get(1..)?.to_vec(),
        })
    }
}

/// Completes a year of two digits, which lies between 1950 and 2049.
fn with_century(time: &[u8]) -> Vec<u8> {
    let century: &[u8] = match time {
        _ if time.len() != "YYMMDDHHMMSSZ".len() => b"",
        [b'5'..=b'9', ..] => b"19",
        _ => b"20",
    };
    [century, time].concat()
}

/// Whether a list with this extension may leave revoked clients out (RFC 5280, section 5.2).
fn narrows(extension: &[u8]) -> Option<bool> {
    let fields = all_values(extension)?;
    Some(match fields.first()?.1 {
        DELTA => true,
        SCOPE => {
            let scope = all_values(Values(fields.last()?.1).next()?.1)?;
            scope.iter().any(|(tag, _)| !CLIENT_SCOPES.contains(tag))
        }
        _ => fields.contains(&CRITICAL),
    })
}

/// The values of a sequence. `None` if bytes are left over.
fn all_values(der: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut values = Values(der);
    let all = values.by_ref().collect();
    values.0.is_empty().then_some(all)
}
