//! Generates numbered chains. The first chains have one variation each, and the others combine several from a seed.

use cairn_core::rng::Rng;

use super::draft::Draft;
use super::variations::{Change, EXCEPTIONS, Place, TOPICS, Variation};

/// A generated chain.
pub(super) struct Chain {
    /// The number, the length and the variations.
    pub(super) description: String,
    pub(super) draft: Draft,
    /// The certificates to send, in DER.
    pub(super) sent: Vec<Vec<u8>>,
    /// The certificates to trust, in DER.
    pub(super) bundle: Vec<Vec<u8>>,
    /// Cairn's verdict, if it is documented to differ from etcd's.
    pub(super) exception: Option<bool>,
}

/// Returns the chain with this number, which is also its seed.
pub(super) fn chain(number: usize) -> Chain {
    let exceptions = EXCEPTIONS.iter().map(|(variation, verdict)| (variation, Some(*verdict)));
    let all = exceptions.chain(TOPICS.into_iter().flatten().map(|variation| (variation, None)));
    let mut singles =
        all.flat_map(|(variation, verdict)| variation.1.iter().map(move |at| (variation, *at, verdict)));
    if let Some((variation, place, exception)) = singles.nth(number) {
        // With one intermediate certificate, each place has its own index.
        return Chain { exception, ..build(number, 1, &[(variation, place as usize)]) };
    }
    let mut rng = Rng::new(number as u64);
    let mut below = |bound: usize| rng.below(bound as u64) as usize;
    let (intermediates, topic) = (below(4), below(TOPICS.len()));
    let mut chosen = Vec::new();
    for _ in 0..2 + below(4) {
        let variations = TOPICS[if below(5) == 0 { below(TOPICS.len()) } else { topic }];
        let variation = &variations[below(variations.len())];
        match variation.1[below(variation.1.len())] {
            Place::Leaf => chosen.push((variation, 0)),
            Place::Intermediate if intermediates == 0 => {}
            Place::Intermediate => chosen.push((variation, 1 + below(intermediates))),
            Place::Root => chosen.push((variation, intermediates + 1)),
        }
    }
    build(number, intermediates, &chosen)
}

fn build(number: usize, intermediates: usize, variations: &[(&Variation, usize)]) -> Chain {
    let mut draft = Draft::new(number, intermediates);
    let mut description = format!("#{number} of length {}", intermediates + 2);
    for &((name, _, change), at) in variations {
        match change {
            Change::One(change) => change(&mut draft.specs[at]),
            Change::Chain(change) => change(&mut draft, at),
        }
        description += &format!("; {at}: {name}");
    }
    let (sent, bundle) = draft.encode();
    Chain { description, draft, sent, bundle, exception: None }
}
