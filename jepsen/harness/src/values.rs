//! Values for tests that must fill a disk, a log or a link. A server would store a repeated byte in an eighth of its size.

use cairn_core::rng::Rng;

/// Returns letters and digits that a server stores plain.
pub fn random_text(len: usize) -> String {
    const SYMBOLS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut rng = Rng::new(len as u64);
    (0..len).map(|_| char::from(SYMBOLS[rng.below(SYMBOLS.len() as u64) as usize])).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_text_stays_plain() {
        for len in [128, 3_000, 1 << 20] {
            let text = super::random_text(len);
            assert!(
                text.len() == len && cairn_core::compression::compress(text.as_bytes()).is_none(),
                "{len}"
            );
        }
    }
}
