//! Certificate revocation lists of versions 1 and 2.
//!
//! webpki reads only version 2 with extensions, which a plain `openssl ca -gencrl` does not write. It also checks
//! no CA of the trusted file, and only the first list of each CA.

use std::collections::HashSet;

use tokio_rustls::rustls::crypto::WebPkiSupportedAlgorithms;
use tokio_rustls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::asn1_rs::{Any, FromDer as _, Sequence, Tag, ToDer as _};
use x509_parser::oid_registry::{
    OID_X509_EXT_DELTA_CRL_INDICATOR, OID_X509_EXT_ISSUER_DISTRIBUTION_POINT,
};
use x509_parser::prelude::{
    ASN1Time, AlgorithmIdentifier, X509Extension, X509Name, parse_x509_crl,
};

use super::pem::PemFile;
use crate::auth::Certificate;

/// The fields of a scope that leave no client out: `distributionPoint` and `onlyContainsUserCerts`.
const CLIENT_SCOPES: [Tag; 2] = [Tag(0), Tag(1)];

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
    /// Whether a client that it does not name is valid. Other lists can only revoke: a delta list, or one that is
    /// limited to CAs or to certain reasons.
    is_complete: bool,
    next_update: Option<ASN1Time>,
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
        let mut ends = self.lists.iter().filter_map(|list| list.next_update);
        ends.any(|end| end < ASN1Time::now())
    }

    /// Whether a list revokes this certificate. One that cannot be parsed may be revoked, and counts too.
    pub(super) fn contain(&self, der: &[u8]) -> bool {
        Certificate::parse(der).is_none_or(|certificate| {
            let mut lists = self.of(&certificate.issuer);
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
        let complete = || self.of(&issuer).filter(|list| list.is_complete);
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

    fn of(&self, issuer: &X509Name<'_>) -> impl Iterator<Item = &List> {
        self.lists
            .iter()
            .filter(move |list| list.issuer == issuer.as_raw())
    }

    fn has_signed(&self, ca: &Certificate<'_>, list: &List) -> bool {
        let Some(key_algorithm) = encode(&ca.key.algorithm) else {
            return false;
        };
        self.algorithms.all.iter().any(|algorithm| {
            *algorithm.public_key_alg_id() == *key_algorithm
                && *algorithm.signature_alg_id() == *list.algorithm
                && algorithm
                    .verify_signature(
                        &ca.key.subject_public_key.data,
                        &list.signed,
                        &list.signature,
                    )
                    .is_ok()
        })
    }
}

impl List {
    /// Returns `None` if anything is cut off, or follows the list.
    fn parse(der: &[u8]) -> Option<Self> {
        let Ok(([], list)) = parse_x509_crl(der) else {
            return None;
        };
        let mut is_complete = true;
        for extension in list.extensions() {
            is_complete &= !narrows(extension)?;
        }
        let entries = list.iter_revoked_certificates();
        Some(Self {
            is_complete,
            next_update: list.next_update(),
            issuer: list.issuer().as_raw().to_vec(),
            serials: entries.map(|entry| entry.raw_serial().to_vec()).collect(),
            signed: list.tbs_cert_list.as_ref().to_vec(),
            algorithm: encode(&list.signature_algorithm)?,
            signature: list.signature_value.data.to_vec(),
        })
    }
}

/// Encodes an algorithm as rustls names it: without the enclosing sequence.
fn encode(identifier: &AlgorithmIdentifier<'_>) -> Option<Vec<u8>> {
    let mut der = identifier.algorithm.to_der_vec().ok()?;
    if let Some(parameters) = &identifier.parameters {
        parameters.write_der(&mut der).ok()?;
    }
    Some(der)
}

/// Whether a list with this extension may leave revoked clients out (RFC 5280, section 5.2).
fn narrows(extension: &X509Extension<'_>) -> Option<bool> {
    if extension.oid != OID_X509_EXT_ISSUER_DISTRIBUTION_POINT {
        return Some(extension.critical || extension.oid == OID_X509_EXT_DELTA_CRL_INDICATOR);
    }
    // The parsed extension would omit every field that follows a relative name.
    let (_, scope) = Sequence::from_der(extension.value).ok()?;
    let mut rest = &scope.content[..];
    while !rest.is_empty() {
        let (after, field) = Any::from_der(rest).ok()?;
        if !CLIENT_SCOPES.contains(&field.tag()) {
            return Some(true);
        }
        rest = after;
    }
    Some(false)
}
