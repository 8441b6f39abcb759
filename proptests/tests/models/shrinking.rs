//! Tests of the shrinker that all properties use.

use std::cell::Cell;

use cairn_proptests::{config, minimal_failure, operations};
use proptest::test_runner::Config;

/// Fails if a number of at least 900 is followed, at any distance, by a number of at least 500.
fn property(numbers: &[u32]) {
    let mut rest = numbers.iter().skip_while(|number| **number < 900).skip(1);
    assert!(rest.all(|number| *number < 500), "found the pair");
}

#[test]
fn a_long_list_shrinks_to_its_cause_in_few_attempts() {
    let attempts = Cell::new(0);
    let failure = minimal_failure(config(1), operations(0..1000_u32, 5000..=5000), |numbers| {
        attempts.set(attempts.get() + 1);
        property(&numbers);
    });
    let (numbers, message) = failure.unwrap();
    assert_eq!(numbers, [900, 500]);
    assert!(message.contains("shrinking.rs") && message.contains("found the pair"), "{message}");
    assert!(attempts.get() < 200, "{attempts:?}");
}

#[test]
fn interrupted_shrinking_reports_an_input_that_fails() {
    for max_shrink_iters in 0..40 {
        let config = Config { max_shrink_iters, ..config(1) };
        let failure =
            minimal_failure(config, operations(0..1000_u32, 200..=200), |numbers| property(&numbers));
        let (numbers, _) = failure.unwrap();
        let first = numbers.iter().position(|number| *number >= 900).unwrap();
        assert!(numbers[first + 1..].iter().any(|number| *number >= 500), "{numbers:?}");
    }
}
