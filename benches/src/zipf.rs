//! A Zipf distribution over numbered keys: key `n` is drawn in proportion to `1 / (n + 1)^exponent`.
//!
//! The algorithm is from Gray et al. (SIGMOD 1994). It needs one sum over all keys at the start and constant
//! time per draw.

use cairn_core::rng::Rng;

/// A distribution over `0..count`.
#[derive(Clone, Copy, Debug)]
pub struct Zipf {
    count: f64,
    exponent: f64,
    zeta: f64,
    alpha: f64,
    eta: f64,
}

impl Zipf {
    /// Creates a distribution over `count` keys. `exponent` must be between 0 and 1.
    pub fn new(count: u64, exponent: f64) -> Self {
        let zeta = |count: u64| (1..=count).map(|n| (n as f64).powf(-exponent)).sum::<f64>();
        let (all, two) = (zeta(count), zeta(count.min(2)));
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - exponent)) / (1.0 - two / all);
        Self { count: count as f64, exponent, zeta: all, alpha: 1.0 / (1.0 - exponent), eta }
    }

    /// Draws a key's number.
    pub fn pick(&self, rng: &mut Rng) -> u64 {
        // Use 53 bits, the precision of an `f64`.
        let uniform = (rng.next_u64() >> 11) as f64 / (1_u64 << 53) as f64;
        let scaled = uniform * self.zeta;
        if scaled < 1.0 {
            return 0;
        }
        if scaled < 1.0 + 0.5_f64.powf(self.exponent) {
            return 1.min(self.count as u64 - 1);
        }
        let key = self.count * (self.eta * (uniform - 1.0) + 1.0).powf(self.alpha);
        (key as u64).min(self.count as u64 - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_follow_the_zipf_distribution() {
        let (zipf, mut rng) = (Zipf::new(1000, 0.99), Rng::new(1));
        let mut drawn = vec![0_u32; 1000];
        for _ in 0..100_000 {
            drawn[zipf.pick(&mut rng) as usize] += 1;
        }
        // 1 / zeta(1000, 0.99) is 0.129. The tenth key is drawn a tenth as often as the first.
        assert!((12_000..14_000).contains(&drawn[0]), "{}", drawn[0]);
        assert!((900..1_700).contains(&drawn[9]), "{}", drawn[9]);
        assert!(drawn[999] < drawn[9]);
    }
}
