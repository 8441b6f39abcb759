//! `member replace` interrupted at every step, with the old member running and without it.

use cairn_sim::simulation::replace::replace;

#[test]
fn a_replacement_that_is_interrupted_at_any_step_ends_well() {
    for old_is_down in [false, true] {
        for seed in 0..5 {
            let whole = replace(seed, 0, old_is_down)
                .unwrap_or_else(|error| panic!("seed {seed}, old member down: {old_is_down}: {error}"));
            assert!(whole >= 3, "it adds, promotes and removes");
            for steps in 1..=whole {
                if let Err(error) = replace(seed, steps, old_is_down) {
                    panic!("seed {seed}, old member down: {old_is_down}, interrupted at {steps}: {error}");
                }
            }
        }
    }
}
