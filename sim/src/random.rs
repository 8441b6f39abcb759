//! Random choices from lists.

use cairn_core::rng::Rng;

/// Returns a uniformly chosen element of a non-empty list.
pub fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Returns an index into `weights`, with a probability proportional to its weight.
pub fn choose(rng: &mut Rng, weights: &[u64]) -> usize {
    let mut at = rng.below(weights.iter().sum());
    for (index, weight) in weights.iter().enumerate() {
        if at < *weight {
            return index;
        }
        at -= weight;
    }
    0
}

/// Returns a number from `min` to `max`, with about the same probability for each doubling.
pub fn log_uniform(rng: &mut Rng, min: u64, max: u64) -> u64 {
    let low = min << rng.below(u64::from((max / min).ilog2()));
    (low + rng.below(2 * low)).min(max)
}

/// Returns 0 half of the time, and otherwise a number from 1 to `max`.
pub fn sometimes(rng: &mut Rng, max: u64) -> u64 {
    if rng.chance(1, 2) { 0 } else { 1 + rng.below(max) }
}

/// Returns random letters and digits, and then dots, so that a long text compresses by a fifth or so. They depend only on `seed`.
pub fn noise(seed: u64, len: usize) -> String {
    const SYMBOLS: &[u8] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
    let mut rng = Rng::new(seed);
    let symbols = (0..len - len / 4).map(|_| char::from(SYMBOLS[rng.below(SYMBOLS.len() as u64) as usize]));
    symbols.chain(std::iter::repeat_n('.', len / 4)).collect()
}
