//! The shared backoff. Replicated state depends on its results.

use statemachine::Backoff;

#[test]
fn delay_doubles_up_to_the_limit_and_never_overflows() {
    for (first, max) in [(1_000, 15_000), (5_000, 300_000), (15_000, 300_000)] {
        let backoff = Backoff::from_millis(first, max);
        let mut delay = backoff.first;
        for doublings in (0..70).chain([u32::MAX]) {
            assert_eq!(backoff.delay_ms(doublings), (first << doublings.min(16)).min(max));
            assert_eq!(backoff.delay(doublings), delay);
            delay = backoff.after(delay);
        }
    }
}
