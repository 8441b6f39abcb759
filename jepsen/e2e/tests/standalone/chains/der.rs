//! A DER encoder, which unlike certificate libraries also writes invalid certificates.

pub(super) fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
    let [high, low] = u16::try_from(contents.len()).unwrap().to_be_bytes();
    let header: &[u8] = match contents.len() {
        0..0x80 => &[tag, low],
        0x80..0x100 => &[tag, 0x81, low],
        _ => &[tag, 0x82, high, low],
    };
    [header, contents].concat()
}

pub(super) fn sequence(items: &[Vec<u8>]) -> Vec<u8> {
    element(0x30, &items.concat())
}

/// Encodes an object identifier such as `2.5.29.19`.
pub(super) fn oid(text: &str) -> Vec<u8> {
    let arcs: Vec<u32> = text.split('.').map(|arc| arc.parse().unwrap()).collect();
    let mut bytes = vec![u8::try_from(arcs[0] * 40 + arcs[1]).unwrap()];
    for arc in &arcs[2..] {
        let high = (1..5).rev().map(|group| arc >> (7 * group)).filter(|rest| *rest > 0);
        bytes.extend(high.map(|rest| rest as u8 | 0x80).chain([*arc as u8 & 0x7f]));
    }
    element(6, &bytes)
}
