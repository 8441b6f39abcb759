//! Translates name constraints and alternative names, so that AWS-LC's matching has Go's results.
//!
//! Go knows four forms of names, and ignores the others. It also matches the domains of mail addresses and URIs like
//! DNS names: `example.com` includes its subdomains, which RFC 5280 writes as `.example.com`.

use std::net::IpAddr;

use x509_parser::prelude::{GeneralName, X509Certificate};

use super::der::{self, SEQUENCE};
use super::reject::Fault;

// The tags of the four forms.
const MAIL: u8 = 0x81;
const DNS: u8 = 0x82;
const URI: u8 = 0x86;
const IP: u8 = 0x87;
// The tags of the two lists of constraints.
const PERMITTED: u8 = 0xa0;
const EXCLUDED: u8 = 0xa1;

/// The tag of a name's form, and its value.
type Name<'a> = (u8, &'a [u8]);

/// The name constraints of a CA.
#[derive(Default)]
pub(super) struct Constraints<'a> {
    permitted: Vec<Name<'a>>,
    excluded: Vec<Name<'a>>,
    /// Whether the extension also has forms that Go does not know.
    pub(super) has_other_forms: bool,
}

impl<'a> Constraints<'a> {
    /// Parses the extension's value. Returns `None` if it is malformed or empty.
    pub(super) fn parse(value: &'a [u8]) -> Option<Self> {
        let mut found = Self::default();
        for (tag, subtrees) in der::elements(der::contents(value, SEQUENCE)?)? {
            let list = match tag {
                PERMITTED => &mut found.permitted,
                EXCLUDED => &mut found.excluded,
                _ => return None,
            };
            for (_, subtree) in der::elements(subtrees)? {
                let (form, base) = *der::elements(subtree)?.first()?;
                let is_valid = match form {
                    IP => is_network(base),
                    MAIL if base.contains(&b'@') => is_mailbox(base),
                    URI if is_address(base) => false,
                    MAIL | DNS | URI => is_domain(base.strip_prefix(b".").unwrap_or(base)) && base != b".",
                    _ => {
                        found.has_other_forms = true;
                        continue;
                    }
                };
                list.push(is_valid.then_some((form, base))?);
            }
        }
        (found.has_other_forms || !found.permitted.is_empty() || !found.excluded.is_empty()).then_some(found)
    }

    /// Returns the extension's value for AWS-LC, or `None` if nothing is constrained.
    pub(super) fn encode(mut self) -> Option<Vec<u8>> {
        // In these forms, an empty constraint matches every name in Go and no name in AWS-LC.
        for empty in [(MAIL, &[][..]), (URI, &[][..])] {
            let excludes_all = self.excluded.contains(&empty);
            if excludes_all || self.permitted.contains(&empty) {
                self.permitted.retain(|(form, _)| *form != empty.0);
                self.permitted.extend(excludes_all.then_some(empty));
            }
        }
        let mut lists = Vec::new();
        for (tag, list) in [(PERMITTED, self.permitted), (EXCLUDED, self.excluded)] {
            let mut subtrees = Vec::new();
            for (form, base) in list {
                subtrees.extend(der::encode(SEQUENCE, &der::encode(form, base)));
                let is_host = !base.is_empty() && !base.starts_with(b".") && !base.contains(&b'@');
                if is_host && matches!(form, MAIL | URI) {
                    subtrees.extend(der::encode(SEQUENCE, &der::encode(form, &[b".", base].concat())));
                }
            }
            if !subtrees.is_empty() {
                lists.extend(der::encode(tag, &subtrees));
            }
        }
        (!lists.is_empty()).then(|| der::encode(SEQUENCE, &lists))
    }
}

/// Returns the alternative names in the four forms.
pub(super) fn names<'a>(certificate: &'a X509Certificate<'_>) -> Result<Vec<Name<'a>>, Fault> {
    let malformed = || Fault::x509("malformed subject alternative name");
    let extension = certificate.subject_alternative_name().map_err(|_| malformed())?;
    let mut found = Vec::new();
    for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
        let (form, value) = match name {
            GeneralName::RFC822Name(text) => (MAIL, text.as_bytes()),
            GeneralName::DNSName(text) => (DNS, text.as_bytes()),
            GeneralName::URI(text) => (URI, text.as_bytes()),
            GeneralName::IPAddress(bytes) => (IP, *bytes),
            GeneralName::Invalid(tag, _) if matches!(tag.0, 1 | 2 | 6) => return Err(malformed()),
            _ => continue,
        };
        let is_valid = match form {
            IP => matches!(value.len(), 4 | 16),
            URI => value.is_ascii() && is_domain(host(value)),
            _ => value.is_ascii(),
        };
        found.push(is_valid.then_some((form, value)).ok_or_else(malformed)?);
    }
    Ok(found)
}

/// Returns the alternative names of a certificate below a constrained CA, as an extension's value for AWS-LC.
///
/// # Errors
/// A name cannot be matched. Go rejects such a name even if its form has no constraint.
pub(super) fn encode_names(certificate: &X509Certificate<'_>) -> Result<Option<Vec<u8>>, Fault> {
    let mut encoded = Vec::new();
    for (form, value) in names(certificate)? {
        let host = host(value);
        let (can_match, name) = match form {
            MAIL => (is_mailbox(value), value.to_vec()),
            DNS => (is_domain(value), value.to_vec()),
            // Only the host matters, and AWS-LC cannot find it in every URI.
            URI => (!host.is_empty() && host[0] != b'[' && !is_address(host), [b"x://", host].concat()),
            _ => (true, value.to_vec()),
        };
        if !can_match {
            let name = String::from_utf8_lossy(value);
            return Err(Fault::NameNotAllowed(format!("{name:?} cannot be matched against constraints")));
        }
        encoded.extend(der::encode(form, &name));
    }
    Ok((!encoded.is_empty()).then(|| der::encode(SEQUENCE, &encoded)))
}

/// Returns the host of a URI, which is empty if the URI has no authority.
fn host(uri: &[u8]) -> &[u8] {
    let text = str::from_utf8(uri).unwrap_or_default();
    let rest = text.split_once(':').and_then(|(_, rest)| rest.strip_prefix("//")).unwrap_or_default();
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    host.split(':').next().unwrap_or_default().as_bytes()
}

/// Returns whether a name is empty or consists of printable labels.
fn is_domain(name: &[u8]) -> bool {
    let is_label = |label: &[u8]| !label.is_empty() && label.iter().all(u8::is_ascii_graphic);
    name.is_empty() || name.split(|byte| *byte == b'.').all(is_label)
}

fn is_mailbox(address: &[u8]) -> bool {
    let at = address.iter().position(|byte| *byte == b'@').filter(|at| *at > 0);
    at.is_some_and(|at| is_domain(&address[..at]) && is_domain(&address[at + 1..]))
}

fn is_address(host: &[u8]) -> bool {
    str::from_utf8(host).is_ok_and(|host| host.parse::<IpAddr>().is_ok())
}

/// Returns whether the bytes are an address followed by a prefix mask.
fn is_network(bytes: &[u8]) -> bool {
    let mut mask = bytes[bytes.len() / 2..].iter().skip_while(|byte| **byte == 0xff);
    matches!(bytes.len(), 8 | 32)
        && mask.next().is_none_or(|byte| byte.leading_ones() + byte.trailing_zeros() == 8)
        && mask.all(|byte| *byte == 0)
}
