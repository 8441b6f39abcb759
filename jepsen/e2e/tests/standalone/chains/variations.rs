//! The changes that turn a plain chain into an unusual or invalid one. None of them states a verdict, except for the
//! documented exceptions: etcd is the oracle.

use aws_lc_rs::{digest, signature};

use super::der::{element, oid, sequence};
use super::draft::{BASIC_CONSTRAINTS, DNS, Draft, IP, MAIL, PRINTABLE, Spec, URI};
use super::keys::{Hash, Key};

/// The position of a certificate in its chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    Leaf,
    Intermediate,
    Root,
}

/// A change to one certificate, or to the chain around it.
#[derive(Clone, Copy)]
pub(super) enum Change {
    One(fn(&mut Spec)),
    Chain(fn(&mut Draft, usize)),
}
use Change::{Chain, One};

/// A name, the places to which the change applies, and the change.
pub(super) type Variation = (&'static str, &'static [Place], Change);

const LEAF: &[Place] = &[Place::Leaf];
const MIDDLE: &[Place] = &[Place::Intermediate];
const ROOT: &[Place] = &[Place::Root];
const ISSUERS: &[Place] = &[Place::Intermediate, Place::Root];
const SENT: &[Place] = &[Place::Leaf, Place::Intermediate];
const ALL: &[Place] = &[Place::Leaf, Place::Intermediate, Place::Root];

/// The serial number in the server's revocation list.
pub(super) const REVOKED: u8 = 66;

const KEY_USAGE: &str = "2.5.29.15";
const SERVER_AUTH: &str = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH: &str = "1.3.6.1.5.5.7.3.2";
const POLICY_A: &str = "1.3.6.1.4.1.55555.1";
const POLICY_B: &str = "1.3.6.1.4.1.55555.2";
const ANY_POLICY: &str = "2.5.29.32.0";

/// The variations by topic. Those of one topic interact, so most chains combine them.
pub(super) const TOPICS: [&[Variation]; 6] =
    [STRUCTURE, ALGORITHMS, EXTENSIONS, HOST_NAMES, OTHER_NAMES, POLICIES];

/// The differences that docs/tls.md lists, each with Cairn's verdict for both roles.
pub(super) const EXCEPTIONS: &[(Variation, bool)] = &[
    (("negative serial", LEAF, One(|s| s.serial = vec![0x85, 1])), true),
    (("ML-DSA", ROOT, One(|s| s.key = Key::ml_dsa())), true),
    (("underscore in a constrained URI", MIDDLE, Chain(constrain_uri_with_underscore)), false),
];

const STRUCTURE: &[Variation] = &[
    ("version 1", ALL, One(|s| s.version = 1)),
    ("version 2", ALL, One(|s| s.version = 2)),
    ("expired", ALL, One(|s| s.years = (2020, 2021))),
    ("not valid yet", ALL, One(|s| s.years = (2110, 2120))),
    ("no end date", ALL, One(|s| s.years.1 = 9999)),
    ("in the bundle", SENT, One(|s| s.is_trusted = true)),
    ("not in the bundle", ROOT, One(|s| (s.is_trusted, s.is_sent) = (false, true))),
    ("sent", ROOT, One(|s| s.is_sent = true)),
    ("not sent", MIDDLE, One(|s| s.is_sent = false)),
    ("reversed order", LEAF, Chain(|d, _| d.is_reversed = true)),
    ("self-signed", SENT, Chain(|d, at| d.specs[at].issuer = at)),
    (
        "self-signed in the bundle",
        SENT,
        Chain(|d, at| (d.specs[at].issuer, d.specs[at].is_trusted) = (at, true)),
    ),
    ("issuer's name", SENT, Chain(|d, at| d.specs[at].common_name = d.specs[at + 1].common_name.clone())),
    ("wrong signature", ALL, One(|s| s.distort_issuer = |issuer| issuer.key = Key::p256())),
    ("issuer in upper case", SENT, One(|s| s.distort_issuer = |i| i.common_name.make_ascii_uppercase())),
    ("issuer in another string type", SENT, One(|s| s.distort_issuer = |i| i.string_type = PRINTABLE)),
    ("printable name", ALL, One(|s| s.string_type = PRINTABLE)),
    ("Teletex name", ALL, One(|s| s.string_type = 0x14)),
    ("expired twin", ISSUERS, Chain(|d, at| twin(d, at).years = (2020, 2021))),
    ("renewed", ISSUERS, Chain(|d, at| renew(d, at).years = (2020, 2021))),
    ("twin with another key", ISSUERS, Chain(|d, at| twin(d, at).key = Key::p256())),
    ("twin that is no CA", ISSUERS, Chain(|d, at| twin(d, at).remove(BASIC_CONSTRAINTS))),
    ("renewed without constraints", ISSUERS, Chain(|d, at| permit(renew(d, at), DNS, b"other.test"))),
    ("cross-signed by a stranger", MIDDLE, Chain(|d, at| renew(d, at).distort_issuer = rename)),
    ("sent twice", MIDDLE, Chain(|d, at| d.specs.push(d.specs[at].clone()))),
    ("only a renewal in the bundle", ALL, Chain(trust_only_a_renewal)),
    ("revoked", ALL, One(|s| s.serial = vec![REVOKED])),
    ("serial 0", ALL, One(|s| s.serial = vec![0])),
    ("long serial", LEAF, One(|s| s.serial = vec![0x7a; 32])),
    ("CA", LEAF, One(|s| s.set(BASIC_CONSTRAINTS, true, &[0x30, 3, 1, 1, 0xff]))),
    ("no CA", ALL, One(|s| s.set(BASIC_CONSTRAINTS, true, &[0x30, 0]))),
    ("no CA, with a path length", LEAF, One(|s| s.set(BASIC_CONSTRAINTS, false, &[0x30, 3, 2, 1, 0]))),
    ("no basic constraints", ISSUERS, One(|s| s.remove(BASIC_CONSTRAINTS))),
    ("path length 0", ALL, One(|s| s.set(BASIC_CONSTRAINTS, true, &[0x30, 6, 1, 1, 0xff, 2, 1, 0]))),
    ("path length 1", ISSUERS, One(|s| s.set(BASIC_CONSTRAINTS, false, &[0x30, 6, 1, 1, 0xff, 2, 1, 1]))),
];

const ALGORITHMS: &[Variation] = &[
    ("TLS 1.2", LEAF, Chain(|d, _| d.is_tls12 = true)),
    ("RSA", ALL, Chain(|d, at| d.specs[at].key = Key::rsa(at))),
    ("Ed25519", ALL, One(|s| s.key = Key::ed25519())),
    ("P-384", ALL, One(|s| s.key = Key::ecdsa(&signature::ECDSA_P384_SHA384_ASN1_SIGNING, &digest::SHA384))),
    ("P-521", ALL, One(|s| s.key = Key::ecdsa(&signature::ECDSA_P521_SHA512_ASN1_SIGNING, &digest::SHA512))),
    ("secp256k1", MIDDLE, One(use_secp256k1)),
    ("SHA-1", ALL, One(|s| s.hash = Hash::Sha1)),
    ("SHA-224", LEAF, One(|s| s.hash = Hash::Sha224)),
    ("SHA-384", SENT, One(|s| s.hash = Hash::Sha384)),
    ("SHA-512", SENT, One(|s| s.hash = Hash::Sha512)),
    ("RSA-PSS", SENT, Chain(|d, at| (d.specs[at].hash, d.specs[at + 1].key) = (Hash::Pss, Key::rsa(at + 1)))),
];

const EXTENSIONS: &[Variation] = &[
    ("for servers", ALL, One(|s| usages(s, &[SERVER_AUTH]))),
    ("for clients", ALL, One(|s| usages(s, &[CLIENT_AUTH]))),
    ("for both", ALL, One(|s| usages(s, &[SERVER_AUTH, CLIENT_AUTH]))),
    ("for any usage", ALL, One(|s| usages(s, &["2.5.29.37.0"]))),
    ("for code", ALL, One(|s| usages(s, &["1.3.6.1.5.5.7.3.3"]))),
    ("for an unknown usage", SENT, One(|s| usages(s, &[POLICY_A]))),
    ("for step-up", MIDDLE, One(|s| usages(s, &["2.16.840.1.113730.4.1"]))),
    ("empty usages", SENT, One(|s| usages(s, &[]))),
    ("key for signatures", ALL, One(|s| s.set(KEY_USAGE, true, &[3, 2, 7, 0x80]))),
    ("key for certificates", ALL, One(|s| s.set(KEY_USAGE, true, &[3, 2, 2, 0x04]))),
    ("key for nothing", ALL, One(|s| s.set(KEY_USAGE, true, &[3, 1, 0]))),
    ("unknown extension", ALL, One(|s| s.set(POLICY_A, false, &[5, 0]))),
    ("unknown critical extension", ALL, One(|s| s.set(POLICY_A, true, &[5, 0]))),
    ("Netscape type", SENT, One(|s| s.set("2.16.840.1.113730.1.1", false, &[3, 2, 4, 0x10]))),
    ("critical Netscape type", LEAF, One(|s| s.set("2.16.840.1.113730.1.1", true, &[3, 2, 6, 0xc0]))),
    (
        "critical CRL location",
        SENT,
        One(|s| s.set("2.5.29.31", true, b"\x30\x0b\x30\x09\xa0\x07\xa0\x05\x86\x03a:b")),
    ),
    ("key identifiers that differ", SENT, Chain(mismatch_key_identifiers)),
    ("other issuer's serial", SENT, One(|s| s.set("2.5.29.35", false, &[0x30, 3, 0x82, 1, 99]))),
    ("critical key identifier", SENT, One(|s| malformed(s).set("2.5.29.14", true, &[4, 1, 1]))),
    (
        "duplicate extension",
        SENT,
        One(|s| malformed(s).extensions.extend(vec![(POLICY_B, false, vec![5, 0]); 2])),
    ),
    ("malformed usages", SENT, One(|s| malformed(s).set("2.5.29.37", false, &[5, 0]))),
    ("malformed name", LEAF, One(misspell_name)),
    (
        "malformed extra certificate",
        MIDDLE,
        Chain(|d, at| malformed(twin(d, at)).set(KEY_USAGE, true, &[5, 0])),
    ),
];

const HOST_NAMES: &[Variation] = &[
    ("dialled by address", LEAF, Chain(|d, _| d.host = "127.0.0.1")),
    ("dialled in upper case", LEAF, Chain(|d, _| d.host = "A.Etcd.test")),
    ("dialled with a final dot", LEAF, Chain(|d, _| d.host = "a.etcd.test.")),
    ("dialled by a subdomain", LEAF, Chain(|d, _| d.host = "b.a.etcd.test")),
    (
        "short wildcard",
        LEAF,
        Chain(|d, _| (d.host, d.specs[0].names) = ("a.test", vec![element(DNS, b"*.test")])),
    ),
    ("underscore", LEAF, Chain(|d, _| (d.host, d.specs[0].names) = ("a_1", vec![element(DNS, b"a_1")]))),
    ("bare wildcard", LEAF, Chain(|d, _| (d.host, d.specs[0].names) = ("a", vec![element(DNS, b"*")]))),
    ("wildcard", LEAF, One(|s| s.names = vec![element(DNS, b"*.etcd.test")])),
    ("partial wildcard", LEAF, One(|s| s.names = vec![element(DNS, b"a*.etcd.test")])),
    ("inner wildcard", LEAF, One(|s| s.names = vec![element(DNS, b"a.*.test")])),
    ("name with a final dot", LEAF, One(|s| s.names = vec![element(DNS, b"a.etcd.test.")])),
    ("address as a DNS name", LEAF, One(|s| s.names = vec![element(DNS, b"127.0.0.1")])),
    ("common name alone", LEAF, One(|s| (s.common_name, s.names) = ("a.etcd.test".to_owned(), Vec::new()))),
    ("critical names", LEAF, One(|s| s.are_names_critical = true)),
    ("only a registered identifier", LEAF, One(|s| s.names = vec![element(0x88, &[42, 3])])),
    ("other domain", SENT, One(|s| name(s, DNS, b"other.test"))),
    ("empty name", LEAF, One(|s| name(s, DNS, b""))),
    ("name with a space", LEAF, One(|s| name(s, DNS, b"a b.etcd.test"))),
    ("name outside ASCII", LEAF, One(|s| name(malformed(s), DNS, b"\xc3\xa4.etcd.test"))),
    ("IPv6 address", LEAF, One(|s| name(s, IP, &std::net::Ipv6Addr::LOCALHOST.octets()))),
    ("short address", LEAF, One(|s| name(malformed(s), IP, &[127, 0, 0]))),
    ("permits the domain", ISSUERS, One(|s| permit(s, DNS, b"ETCD.test"))),
    ("permits subdomains", ISSUERS, One(|s| permit(s, DNS, b".a.etcd.test"))),
    ("permits a partial label", ALL, One(|s| permit(s, DNS, b"cd.test"))),
    ("permits all domains", MIDDLE, One(|s| permit(s, DNS, b""))),
    ("excludes the host", ISSUERS, One(|s| exclude(s, DNS, b"a.etcd.test"))),
    ("excludes another host", ISSUERS, One(|s| exclude(s, DNS, b"b.etcd.test"))),
    ("permits loopback", ISSUERS, One(|s| permit(s, IP, &[127, 0, 0, 0, 255, 0, 0, 0]))),
    ("permits another network", MIDDLE, One(|s| permit(s, IP, &[10, 0, 0, 0, 255, 0, 0, 0]))),
    ("excludes IPv6", ISSUERS, One(|s| exclude(s, IP, &[0; 32]))),
    ("malformed mask", MIDDLE, One(|s| exclude(malformed(s), IP, &[10, 0, 0, 0, 255, 0, 255, 0]))),
];

const OTHER_NAMES: &[Variation] = &[
    ("mail address in the subject", LEAF, One(|s| s.subject_mail = Some("a@other.test"))),
    ("URI", LEAF, One(|s| name(s, URI, b"spiffe://etcd.test/a"))),
    ("URI in a subdomain", LEAF, One(|s| name(s, URI, b"https://user@a.etcd.test:1?b"))),
    ("URI with an address", LEAF, One(|s| name(s, URI, b"https://127.0.0.1/"))),
    ("URI without a host", LEAF, One(|s| name(s, URI, b"urn:a:b"))),
    ("mail address", LEAF, One(|s| name(s, MAIL, b"a@etcd.test"))),
    ("mail address in a subdomain", LEAF, One(|s| name(s, MAIL, b"a@a.etcd.test"))),
    ("permits URIs", ISSUERS, One(|s| permit(s, URI, b"etcd.test"))),
    ("permits URIs of subdomains", MIDDLE, One(|s| permit(s, URI, b".etcd.test"))),
    ("permits all URIs", MIDDLE, One(|s| permit(s, URI, b""))),
    ("excludes URIs", ISSUERS, One(|s| exclude(s, URI, b"etcd.test"))),
    ("excludes all URIs", MIDDLE, One(|s| exclude(s, URI, b""))),
    ("permits mail", ISSUERS, One(|s| permit(s, MAIL, b"etcd.test"))),
    ("permits a mailbox", MIDDLE, One(|s| permit(s, MAIL, b"a@etcd.test"))),
    ("permits all mail", MIDDLE, One(|s| permit(s, MAIL, b""))),
    ("excludes mail", ISSUERS, One(|s| exclude(s, MAIL, b"etcd.test"))),
    ("permits a directory", ISSUERS, One(permit_directory)),
    ("constraints are not critical", ISSUERS, One(|s| s.are_constraints_critical = false)),
];

const POLICIES: &[Variation] = &[
    ("policy A", ALL, One(|s| policies(s, false, &[POLICY_A]))),
    ("policy B", SENT, One(|s| policies(s, false, &[POLICY_B]))),
    ("critical policies", ALL, One(|s| policies(s, true, &[POLICY_A, POLICY_B]))),
    ("any policy", SENT, One(|s| policies(s, false, &[ANY_POLICY]))),
    (
        "policy A throughout",
        LEAF,
        Chain(|d, _| d.specs.iter_mut().for_each(|s| policies(s, false, &[POLICY_A]))),
    ),
    (
        "any policy throughout",
        LEAF,
        Chain(|d, _| d.specs.iter_mut().for_each(|s| policies(s, true, &[ANY_POLICY]))),
    ),
    ("requires a policy", ALL, One(|s| s.set("2.5.29.36", true, &[0x30, 3, 0x80, 1, 0]))),
    ("requires a policy later", ISSUERS, One(|s| s.set("2.5.29.36", false, &[0x30, 3, 0x80, 1, 2]))),
    ("inhibits mapping", MIDDLE, One(|s| s.set("2.5.29.36", true, &[0x30, 3, 0x81, 1, 0]))),
    ("inhibits any policy", ISSUERS, One(|s| s.set("2.5.29.54", true, &[2, 1, 0]))),
    (
        "maps A to B",
        ISSUERS,
        One(|s| s.set("2.5.29.33", true, &sequence(&[sequence(&[POLICY_A, POLICY_B].map(oid))]))),
    ),
];

/// Adds a copy of a certificate with another serial number, and returns the copy.
fn twin(draft: &mut Draft, at: usize) -> &mut Spec {
    let serial = vec![1, draft.specs.len() as u8];
    draft.specs.push(Spec { serial, is_sent: at > 0 && draft.specs[at].is_sent, ..draft.specs[at].clone() });
    draft.specs.last_mut().unwrap()
}

/// Like [`twin`], but returns the original, which comes first.
fn renew(draft: &mut Draft, at: usize) -> &mut Spec {
    twin(draft, at);
    &mut draft.specs[at]
}

fn trust_only_a_renewal(draft: &mut Draft, at: usize) {
    draft.specs.iter_mut().for_each(|spec| spec.is_trusted = false);
    twin(draft, at).is_trusted = true;
}

fn rename(spec: &mut Spec) {
    spec.common_name.push_str(" elsewhere");
}

fn malformed(spec: &mut Spec) -> &mut Spec {
    spec.is_malformed = true;
    spec
}

fn misspell_name(spec: &mut Spec) {
    malformed(spec).string_type = PRINTABLE;
    spec.common_name.push('_');
}

fn use_secp256k1(spec: &mut Spec) {
    malformed(spec).key = Key::ecdsa(&signature::ECDSA_P256K1_SHA256_ASN1_SIGNING, &digest::SHA256);
}

fn mismatch_key_identifiers(draft: &mut Draft, at: usize) {
    draft.specs[at].set("2.5.29.35", false, &[0x30, 3, 0x80, 1, 1]);
    draft.specs[at + 1].set("2.5.29.14", false, &[4, 1, 2]);
}

fn usages(spec: &mut Spec, ids: &[&str]) {
    spec.set("2.5.29.37", false, &sequence(&ids.iter().map(|id| oid(id)).collect::<Vec<_>>()));
}

fn policies(spec: &mut Spec, is_critical: bool, ids: &[&str]) {
    let policies: Vec<_> = ids.iter().map(|id| sequence(&[oid(id)])).collect();
    spec.set("2.5.29.32", is_critical, &sequence(&policies));
}

fn name(spec: &mut Spec, form: u8, value: &[u8]) {
    spec.names.push(element(form, value));
}

fn permit(spec: &mut Spec, form: u8, base: &[u8]) {
    spec.permitted.push(element(form, base));
}

fn exclude(spec: &mut Spec, form: u8, base: &[u8]) {
    spec.excluded.push(element(form, base));
}

fn permit_directory(spec: &mut Spec) {
    let organization = sequence(&[oid("2.5.4.10"), element(PRINTABLE, b"other")]);
    permit(spec, 0xa4, &sequence(&[element(0x31, &organization)]));
}

fn constrain_uri_with_underscore(draft: &mut Draft, at: usize) {
    permit(&mut draft.specs[at], URI, b".etcd.test");
    name(&mut draft.specs[0], URI, b"spiffe://a_1.etcd.test/");
}
