//! The sizes of keys and values, either fixed or drawn from a range.
//!
//! The syntax is `256`, `64-4096` (uniformly distributed) or `64-4096:0.9` (a Zipf distribution with that
//! exponent, which prefers small sizes).

use std::fmt;
use std::str::FromStr;

use cairn_core::rng::Rng;

use crate::zipf::Zipf;

/// The largest size: more than any server accepts, but small enough to allocate.
const BYTES_MAX: usize = 64 << 20;

/// A fixed size or a distribution of sizes.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    min: usize,
    max: usize,
    zipf: Option<(f64, Zipf)>,
}

impl Size {
    /// Creates a fixed size.
    pub const fn fixed(size: usize) -> Self {
        Self { min: size, max: size, zipf: None }
    }

    /// Returns the smallest size.
    pub fn min(&self) -> usize {
        self.min
    }

    /// Returns the largest size.
    pub fn max(&self) -> usize {
        self.max
    }

    /// Draws a size.
    pub fn pick(&self, rng: &mut Rng) -> usize {
        let sizes = (self.max - self.min) as u64 + 1;
        let above = match &self.zipf {
            _ if sizes == 1 => 0,
            None => rng.below(sizes),
            Some((_, zipf)) => zipf.pick(rng),
        };
        self.min + above as usize
    }
}

impl PartialEq for Size {
    fn eq(&self, other: &Self) -> bool {
        let parts = |size: &Self| (size.min, size.max, size.zipf.map(|(exponent, _)| exponent));
        parts(self) == parts(other)
    }
}

impl FromStr for Size {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (bounds, exponent) = match text.split_once(':') {
            Some((bounds, exponent)) => (bounds, Some(exponent)),
            None => (text, None),
        };
        let (min, max) = bounds.split_once('-').unwrap_or((bounds, bounds));
        let bytes = |text: &str| {
            text.parse().map_err(|_| format!("{text:?} is not a number of bytes")).and_then(|bytes| {
                match bytes {
                    ..=BYTES_MAX => Ok(bytes),
                    _ => Err(format!("{bytes} bytes exceed the maximum of {BYTES_MAX}")),
                }
            })
        };
        let (min, max) = (bytes(min)?, bytes(max)?);
        if min > max {
            return Err(format!("the minimum {min} exceeds the maximum {max}"));
        }
        let zipf = match exponent {
            None => None,
            Some(text) => {
                let exponent: f64 = text.parse().map_err(|_| format!("{text:?} is not an exponent"))?;
                if !(exponent > 0.0 && exponent < 1.0) {
                    return Err(format!("the exponent {exponent} must be between 0 and 1"));
                }
                Some((exponent, Zipf::new((max - min) as u64 + 1, exponent)))
            }
        };
        Ok(Self { min, max, zipf })
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.min)?;
        if self.max != self.min {
            write!(f, "-{}", self.max)?;
        }
        if let Some((exponent, _)) = self.zipf {
            write!(f, ":{exponent}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn draw(text: &str) -> Vec<usize> {
        let (size, mut rng) = (text.parse::<Size>().unwrap(), Rng::new(1));
        (0..10_000).map(|_| size.pick(&mut rng)).collect()
    }

    #[test]
    fn sizes_lie_within_their_bounds_and_reach_them() {
        assert!(draw("256").iter().all(|size| *size == 256));
        for text in ["8-11", "8-11:0.9"] {
            let drawn = draw(text);
            assert!((8..=11).all(|size| drawn.contains(&size)), "{text}");
            assert!(drawn.iter().all(|size| (8..=11).contains(size)), "{text}");
        }
    }

    #[test]
    fn zipf_prefers_small_sizes() {
        let mean = |text: &str| draw(text).iter().sum::<usize>() / 10_000;
        assert!((480..520).contains(&mean("0-1000")), "{}", mean("0-1000"));
        assert!(mean("0-1000:0.99") < 200, "{}", mean("0-1000:0.99"));
    }

    #[test]
    fn sizes_round_trip_and_invalid_sizes_are_rejected() {
        for text in ["16", "16-64", "16-64:0.5"] {
            assert_eq!(text.parse::<Size>().unwrap().to_string(), text);
        }
        for text in ["", "x", "9-8", "1-2:1", "1-2:0", "1-2:x", "-1", "99999999999"] {
            assert!(text.parse::<Size>().is_err(), "{text}");
        }
    }
}
