//! Pins the text of every rejection up to feature level 6. At those levels, apply stores the text when a staged request
//! would be rejected, so a replayed entry must produce it again.

use std::{collections::BTreeSet, fmt::Write as _};

use meshkit_statemachine::{REJECTION_CODES, Rejection};

use crate::{encodings::golden, rejection_samples};

#[test]
fn every_rejection_has_a_sample() {
    let codes: BTreeSet<&str> = rejection_samples::all().iter().map(Rejection::code).collect();
    for code in REJECTION_CODES {
        assert!(codes.contains(code), "no sample has the code {code}");
    }
}

/// A variant is encoded as its index.
#[test]
fn released_rejections_keep_their_order() {
    let released: Vec<&str> = include_str!("../../golden/rejection-order.txt").lines().collect();
    assert_eq!(REJECTION_CODES[..released.len()], released[..]);
}

#[test]
fn sentence_of_every_rejection_is_that_of_the_first_release() {
    let mut text = String::new();
    for rejection in rejection_samples::released() {
        writeln!(text, "{}: {}", rejection.code(), rejection.detail_at(2)).unwrap();
    }
    golden("texts-rejections.txt", &text);
}

#[test]
fn sentence_of_every_rejection_at_level_3_is_that_of_the_second_release() {
    let mut text = String::new();
    for rejection in rejection_samples::of_level_3() {
        writeln!(text, "{}: {}", rejection.code(), rejection.detail_at(3)).unwrap();
    }
    golden("texts-level-3-rejections.txt", &text);
}

#[test]
fn sentence_of_every_rejection_at_level_4_is_that_of_the_third_release() {
    let mut text = String::new();
    for rejection in rejection_samples::of_level_4() {
        writeln!(text, "{}: {}", rejection.code(), rejection.detail_at(4)).unwrap();
    }
    golden("texts-level-4-rejections.txt", &text);
}

#[test]
fn sentence_of_every_rejection_at_level_5_is_that_of_the_fourth_release() {
    let mut text = String::new();
    for rejection in rejection_samples::of_level_5() {
        writeln!(text, "{}: {}", rejection.code(), rejection.detail_at(5)).unwrap();
    }
    golden("texts-level-5-rejections.txt", &text);
}

#[test]
fn sentence_of_every_rejection_at_level_6_is_that_of_the_fifth_release() {
    for rejection in rejection_samples::of_level_5() {
        assert_eq!(rejection.detail_at(6), rejection.detail_at(5));
    }

    let mut text = String::new();
    for rejection in rejection_samples::added_in_level_6() {
        writeln!(text, "{}: {}", rejection.code(), rejection.detail_at(6)).unwrap();
    }
    golden("texts-level-6-rejections.txt", &text);
}
