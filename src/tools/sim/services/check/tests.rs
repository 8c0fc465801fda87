//! The checks notice what they must.
