//! Macros for declarations that several folders repeat. They are here so that the pure modules can use them too.

/// Declares an enum from rows of `Variant = code => "text"`, with `ALL` and a method that returns the text.
macro_rules! enum_with_text {
    (
        $(#[$attribute:meta])* pub enum $name:ident {
            $($(#[$variant_attribute:meta])* $variant:ident $(= $code:literal)? => $text:literal,)+
        }
        $(#[$method_doc:meta])* pub const fn $method:ident;
    ) => {
        $(#[$attribute])*
        pub enum $name {
            $($(#[$variant_attribute])* $variant $(= $code)?,)+
        }

        impl $name {
            /// All of them, in the order of their codes.
            pub const ALL: [Self; [$($text),+].len()] = [$(Self::$variant),+];

            $(#[$method_doc])*
            #[must_use]
            pub const fn $method(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)+
                }
            }
        }
    };
}
pub(crate) use enum_with_text;

/// Declares released modules from rows of `old = path::to::new { New as Old, * }`.
#[cfg(not(test))]
macro_rules! released_modules {
    ($($old:ident = $($path:ident)::+ { $($items:tt)+ })+) => {
        $(pub mod $old {
            pub use crate::$($path)::+::{$($items)+};
        })+
    };
}
#[cfg(not(test))]
pub(crate) use released_modules;
