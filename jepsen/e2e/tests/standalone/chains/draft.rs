//! The description of a chain, which starts valid and is encoded after its variations have changed it.

use std::sync::Arc;

use super::der::{element, oid, sequence};
use super::keys::{Hash, Key};

// The tags of general names.
pub(super) const MAIL: u8 = 0x81;
pub(super) const DNS: u8 = 0x82;
pub(super) const URI: u8 = 0x86;
pub(super) const IP: u8 = 0x87;
// The tags of strings.
pub(super) const UTF8: u8 = 0x0c;
pub(super) const PRINTABLE: u8 = 0x13;

pub(super) const BASIC_CONSTRAINTS: &str = "2.5.29.19";

/// One certificate.
#[derive(Clone)]
pub(super) struct Spec {
    pub(super) version: u8,
    pub(super) serial: Vec<u8>,
    pub(super) common_name: String,
    pub(super) string_type: u8,
    pub(super) subject_mail: Option<&'static str>,
    /// The index of the issuer in the draft.
    pub(super) issuer: usize,
    /// Changes the issuer as this certificate sees it.
    pub(super) distort_issuer: fn(&mut Spec),
    pub(super) key: Arc<Key>,
    pub(super) hash: Hash,
    /// The first and the last year of the validity period.
    pub(super) years: (u16, u16),
    pub(super) names: Vec<Vec<u8>>,
    pub(super) permitted: Vec<Vec<u8>>,
    pub(super) excluded: Vec<Vec<u8>>,
    pub(super) are_names_critical: bool,
    pub(super) are_constraints_critical: bool,
    /// The other extensions: identifier, criticality and value.
    pub(super) extensions: Vec<(&'static str, bool, Vec<u8>)>,
    pub(super) is_sent: bool,
    pub(super) is_trusted: bool,
    /// Whether Go cannot parse the certificate. It stays out of the bundle, because etcd would not start.
    pub(super) is_malformed: bool,
}

/// A chain and the circumstances of its handshake.
pub(super) struct Draft {
    /// The leaf, its issuers up to the root, and then any further certificates.
    pub(super) specs: Vec<Spec>,
    /// The host that a client expects.
    pub(super) host: &'static str,
    pub(super) is_reversed: bool,
    pub(super) is_tls12: bool,
}

impl Draft {
    /// Describes a valid chain. Its names contain `number`, so that many chains can share a bundle.
    pub(super) fn new(number: usize, intermediates: usize) -> Self {
        let root = intermediates + 1;
        let spec = |index: usize| Spec {
            version: 3,
            serial: vec![index as u8 + 1],
            common_name: format!("chain {number} link {index}"),
            string_type: UTF8,
            subject_mail: None,
            issuer: root.min(index + 1),
            distort_issuer: |_| {},
            key: Key::p256(),
            hash: Hash::Sha256,
            years: (2020, 2120),
            names: Vec::new(),
            permitted: Vec::new(),
            excluded: Vec::new(),
            are_names_critical: false,
            are_constraints_critical: true,
            extensions: vec![(BASIC_CONSTRAINTS, true, sequence(&[vec![1, 1, 0xff]]))],
            is_sent: index < root,
            is_trusted: index == root,
            is_malformed: false,
        };
        let mut specs: Vec<Spec> = (0..=root).map(spec).collect();
        specs[0].extensions.clear();
        specs[0].names = vec![element(DNS, b"a.etcd.test"), element(IP, &[127, 0, 0, 1])];
        Self { specs, host: "a.etcd.test", is_reversed: false, is_tls12: false }
    }

    /// Returns the certificates to send, starting with the leaf, and the certificates of the bundle.
    pub(super) fn encode(&self) -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
        let (mut sent, mut bundle) = (Vec::new(), Vec::new());
        for spec in &self.specs {
            let der = spec.encode(self.specs[spec.issuer].clone());
            sent.extend(spec.is_sent.then(|| der.clone()));
            bundle.extend((spec.is_trusted && !spec.is_malformed).then_some(der));
        }
        if self.is_reversed {
            sent[1..].reverse();
            bundle.reverse();
        }
        (sent, bundle)
    }
}

impl Spec {
    /// Adds or replaces an extension.
    pub(super) fn set(&mut self, id: &'static str, is_critical: bool, value: &[u8]) {
        self.remove(id);
        self.extensions.push((id, is_critical, value.to_vec()));
    }

    pub(super) fn remove(&mut self, id: &str) {
        self.extensions.retain(|(other, ..)| *other != id);
    }

    fn subject(&self) -> Vec<u8> {
        let attribute =
            |id, tag, text: &str| element(0x31, &sequence(&[oid(id), element(tag, text.as_bytes())]));
        let mail = self.subject_mail.map(|mail| attribute("1.2.840.113549.1.9.1", 0x16, mail));
        sequence(&[attribute("2.5.4.3", self.string_type, &self.common_name), mail.unwrap_or_default()])
    }

    fn encode(&self, mut issuer: Spec) -> Vec<u8> {
        (self.distort_issuer)(&mut issuer);
        let time = |year: u16| match year {
            ..2050 => element(0x17, format!("{:02}0101000000Z", year % 100).as_bytes()),
            _ => element(0x18, format!("{year}0101000000Z").as_bytes()),
        };
        let algorithm = issuer.key.algorithm(self.hash);
        let signed = sequence(&[
            if self.version == 1 { Vec::new() } else { element(0xa0, &[2, 1, self.version - 1]) },
            element(2, &self.serial),
            algorithm.clone(),
            issuer.subject(),
            sequence(&[time(self.years.0), time(self.years.1)]),
            self.subject(),
            self.key.public_der(),
            if self.version == 3 { self.encode_extensions() } else { Vec::new() },
        ]);
        let signature = [vec![0], issuer.key.sign(self.hash, &signed)].concat();
        sequence(&[signed, algorithm, element(3, &signature)])
    }

    fn encode_extensions(&self) -> Vec<u8> {
        let mut all = self.extensions.clone();
        if !self.names.is_empty() {
            all.push(("2.5.29.17", self.are_names_critical, sequence(&self.names)));
        }
        let lists = [(0xa0, &self.permitted), (0xa1, &self.excluded)];
        let lists = lists.iter().filter(|(_, list)| !list.is_empty()).map(|(tag, list)| {
            element(*tag, &list.iter().flat_map(|base| element(0x30, base)).collect::<Vec<_>>())
        });
        let lists: Vec<_> = lists.collect();
        if !lists.is_empty() {
            all.push(("2.5.29.30", self.are_constraints_critical, sequence(&lists)));
        }
        let encoded = all.iter().map(|(id, is_critical, value)| {
            sequence(&[oid(id), if *is_critical { vec![1, 1, 0xff] } else { Vec::new() }, element(4, value)])
        });
        if all.is_empty() { Vec::new() } else { element(0xa3, &sequence(&encoded.collect::<Vec<_>>())) }
    }
}
