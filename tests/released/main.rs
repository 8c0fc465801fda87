#![cfg(test)]
//! Every path that a release showed in its documentation still compiles.
//!
//! Each list uses modules, items, methods, fields and variants by name. It takes the structs and enums at the root apart
//! without `..` or `_`, so a new field or variant fails too. `list.py` writes the list of a new release.
//! **Limits**: a changed signature is noticed only if a program of the release uses it (`.ci/programs`).
#![allow(unused, unused_qualifications, deprecated, unreachable_patterns, clippy::all, reason = "generated uses")]
#![allow(clippy::too_many_lines, reason = "generated uses")]

macro_rules! lists {
    ($($commit:literal),+) => {
        const LISTED: &[&str] = &[$($commit),+];

        fn use_all() {
            $(let () = include!(concat!($commit, ".txt"));)+
        }
    };
}

lists!("713c5e6", "13f2b22", "84588e9", "8ceff1d", "0f955e9", "80dc09f", "332ea33");

#[test]
fn every_release_has_a_list_that_compiles() {
    for commit in include_str!("../releases.txt").lines() {
        assert!(LISTED.contains(&commit), "{commit} has no list: write it with list.py, and name it in this file");
    }
}
