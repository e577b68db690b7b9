//! Validates a certification path with `pkix-path`, and adds the rules in which Java differs from RFC 5280.

use core::net::IpAddr;
use std::mem::discriminant;

use der::Encode;
use der::asn1::{Ia5String, OctetString};
use der::oid::AssociatedOid;
use der::oid::db::rfc5280::ANY_POLICY;
use pkix_path::{SignatureVerifier, TrustAnchor, ValidatedPath, ValidationPolicy};
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{CertificatePolicies, NameConstraints, SubjectAltName};
use x509_cert::spki::{AlgorithmIdentifierRef, SubjectPublicKeyInfoRef};

use super::{host_name, rejection};
use crate::asn1::Malformed;
use crate::certificate::Certificate;

/// Checks validity periods, basic constraints, key usage of CAs, policies, name constraints and critical extensions.
/// The caller must have verified all signatures of `path`, which starts with the peer's certificate.
pub(super) fn check(path: &[&Certificate], anchor: &Certificate, now: UnixTime) -> Result<(), CertificateError> {
    let validator = Validator { anchor, now };
    validator.validate(path, None)?;
    for (index, certificate) in path.iter().enumerate() {
        // Validate the path separately for each CA's name constraints, because `pkix-path` cannot intersect IP address
        // ranges.
        if index > 0
            && let Some(constraints) = certificate.extension::<NameConstraints>()?
        {
            check_name_forms(&path[..index], &constraints)?;
            validator.validate(path, Some(index))?;
        }
        // Java rejects qualifiers in a critical certificatePolicies extension only while the policy tree is not empty.
        if has_critical_policy_qualifiers(certificate)? {
            let issuers = &path[index + 1..];
            if issuers.is_empty() || validator.validate(issuers, None)?.valid_policy_tree.is_some() {
                return Err(rejection(
                    "a certificate in the peer's chain has policy qualifiers in a critical certificatePolicies \
                     extension, which Java also rejects",
                ));
            }
        }
    }
    if let Some(constraints) = anchor.extension::<NameConstraints>()? {
        check_name_forms(path, &constraints)?;
    }
    Ok(())
}

struct Validator<'a> {
    anchor: &'a Certificate,
    now: UnixTime,
}

impl Validator<'_> {
    /// Validates `path` under the name constraints of the CA at index `constraining`, or under those of the trust anchor if
    /// `constraining` is `None`.
    fn validate(&self, path: &[&Certificate], constraining: Option<usize>) -> Result<ValidatedPath, CertificateError> {
        let mut chain = Vec::with_capacity(path.len());
        for (index, certificate) in path.iter().enumerate() {
            let mut fields = certificate.fields.clone();
            let extensions = fields.tbs_certificate.extensions.get_or_insert_default();
            if constraining != Some(index) {
                extensions.retain(|extension| extension.extn_id != NameConstraints::OID);
            }
            // Apply name constraints to the common name only for an intermediate CA. The rule comes from Java, which
            // ignores the name constraints of a trust anchor.
            if constraining.is_some() {
                add_common_name(certificate, extensions)?;
            }
            chain.push(fields);
        }
        // `pkix-path` treats a certificate whose subject equals its issuer as the trust anchor itself, and compares the two
        // keys. Give the anchor the key of the path's last certificate so that the comparison succeeds; `pkix-path` has no
        // other use for the anchor's key.
        let key = path.last().ok_or(CertificateError::UnknownIssuer)?.public_key();
        let mut anchor = TrustAnchor::new(self.anchor.tbs().subject.clone(), key.clone());
        if constraining.is_none() {
            anchor.name_constraints = self.anchor.extension()?;
        }
        let policy = ValidationPolicy::new(self.now.as_secs());
        pkix_path::validate_path(&chain, &[anchor], &policy, &AlreadyVerified)
            .map_err(|error| self.convert(&error, path))
    }

    fn convert(&self, error: &pkix_path::Error, path: &[&Certificate]) -> CertificateError {
        use pkix_path::Error;
        match error {
            Error::ValidityPeriod { index } => {
                let Some(validity) = path.get(*index).map(|certificate| certificate.tbs().validity) else {
                    return CertificateError::Expired;
                };
                let time = self.now;
                let not_before = UnixTime::since_unix_epoch(validity.not_before.to_unix_duration());
                let not_after = UnixTime::since_unix_epoch(validity.not_after.to_unix_duration());
                if time < not_before {
                    CertificateError::NotValidYetContext { time, not_before }
                } else {
                    CertificateError::ExpiredContext { time, not_after }
                }
            }
            Error::NotCA { .. } => rejection("an issuer in the peer's chain is not marked as a CA in basicConstraints"),
            Error::KeyUsageMissing { .. } => rejection(NO_KEY_CERT_SIGN),
            Error::PathTooLong => rejection("the peer's chain exceeds the path length constraint of a CA"),
            Error::NameConstraintViolation { .. } => rejection(NAME_NOT_PERMITTED),
            Error::PolicyViolation { .. } => {
                rejection("the peer's chain lacks a certificate policy that a CA requires")
            }
            Error::UnhandledCriticalExtension { .. } => CertificateError::UnhandledCriticalExtension,
            Error::MalformedCertificate { .. } | Error::Der(_) => CertificateError::BadEncoding,
            _ => CertificateError::UnknownIssuer,
        }
    }
}

/// Disables the signature check of `pkix-path`, which would hash the normalized fields instead of the signed bytes.
struct AlreadyVerified;

impl SignatureVerifier for AlreadyVerified {
    fn verify_signature(
        &self,
        _: AlgorithmIdentifierRef<'_>,
        _: SubjectPublicKeyInfoRef<'_>,
        _: &[u8],
        _: &[u8],
    ) -> Result<(), ::signature::Error> {
        Ok(())
    }
}

/// Adds the common name to the names that name constraints apply to, if the common name can substitute for a missing DNS
/// name or IP address. Java does the same.
fn add_common_name(certificate: &Certificate, extensions: &mut Vec<Extension>) -> Result<(), Malformed> {
    let Some(text) = &certificate.common_name else {
        return Ok(());
    };
    let name = match text.parse::<IpAddr>() {
        Ok(address) => GeneralName::from(address),
        Err(_) if host_name::is_valid(text) => GeneralName::DnsName(Ia5String::new(text)?),
        Err(_) => return Ok(()),
    };
    let mut names = certificate.alternative_names.clone();
    if !names.iter().any(|other| discriminant(other) == discriminant(&name)) {
        names.push(name);
        extensions.retain(|extension| extension.extn_id != SubjectAltName::OID);
        extensions.push(Extension {
            extn_id: SubjectAltName::OID,
            critical: false,
            extn_value: OctetString::new(SubjectAltName(names).to_der()?)?,
        });
    }
    Ok(())
}

/// Rejects a certificate name if a name constraint applies to its name type but that type cannot be compared. `pkix-path`
/// would ignore such a constraint.
fn check_name_forms(issued: &[&Certificate], constraints: &NameConstraints) -> Result<(), CertificateError> {
    let subtrees = constraints
        .permitted_subtrees
        .iter()
        .chain(&constraints.excluded_subtrees);
    for base in subtrees.flatten().map(|subtree| &subtree.base) {
        let is_unsupported = matches!(
            base,
            GeneralName::OtherName(_) | GeneralName::EdiPartyName(_) | GeneralName::RegisteredId(_)
        );
        let mut names = issued.iter().flat_map(|certificate| &certificate.alternative_names);
        if is_unsupported && names.any(|name| discriminant(name) == discriminant(base)) {
            return Err(rejection(NAME_NOT_PERMITTED));
        }
    }
    Ok(())
}

fn has_critical_policy_qualifiers(certificate: &Certificate) -> Result<bool, Malformed> {
    let extension = certificate.raw_extension(CertificatePolicies::OID);
    if !extension.is_some_and(|extension| extension.critical) {
        return Ok(false);
    }
    let policies = certificate.extension::<CertificatePolicies>()?;
    let mut policies = policies.iter().flat_map(|policies| &policies.0);
    Ok(policies.any(|policy| policy.policy_identifier != ANY_POLICY && policy.policy_qualifiers.is_some()))
}

pub(super) const NO_KEY_CERT_SIGN: &str = "the keyUsage of a CA in the peer's chain lacks keyCertSign";
const NAME_NOT_PERMITTED: &str = "a name in the peer's chain violates the name constraints of a CA";
