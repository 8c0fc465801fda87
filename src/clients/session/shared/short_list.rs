//! A list that needs no allocation while it is short, for the participants of a transaction.
//!
//! **Why.** Allocating those took a tenth of a client's time. A crate for this would be one more for every client to
//! build.
use std::fmt;
use std::ops::Deref;

/// Each length has one form, so the derived comparison is that of the items.
#[derive(Clone, PartialEq, Eq, Hash)]
pub enum ShortList<T> {
    /// One item.
    One(T),
    /// Two items.
    Two([T; 2]),
    /// None, or more than two.
    Other(Vec<T>),
}

impl<T> Default for ShortList<T> {
    fn default() -> Self {
        Self::Other(Vec::new())
    }
}

impl<T> FromIterator<T> for ShortList<T> {
    #[inline]
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut items = items.into_iter();
        let Some(first) = items.next() else { return Self::default() };
        let Some(second) = items.next() else { return Self::One(first) };
        let Some(third) = items.next() else { return Self::Two([first, second]) };
        Self::Other([first, second, third].into_iter().chain(items).collect())
    }
}

impl<T> Deref for ShortList<T> {
    type Target = [T];

    #[inline]
    fn deref(&self) -> &[T] {
        match self {
            Self::One(item) => std::slice::from_ref(item),
            Self::Two(items) => items,
            Self::Other(items) => items,
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for ShortList<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self[..].fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_any_length_keeps_its_items_in_order() {
        for len in 0..6 {
            assert_eq!(ShortList::from_iter(0..len)[..], Vec::from_iter(0..len));
        }
    }
}
