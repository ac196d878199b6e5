//! Enums whose variants have names for use in views and commands.

/// Declares an enum with a name for each variant. Variants are stored by position, so their order
/// must not change.
macro_rules! worded {
    ($(#[$attribute:meta])* $name:ident { $($(#[$of_value:meta])* $value:ident = $word:literal),+ $(,)? }) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, borsh::BorshSerialize, borsh::BorshDeserialize)]
        #[cfg_attr(test, derive(borsh::BorshSchema))]
        pub enum $name { $($(#[$of_value])* $value),+ }

        impl $name {
            pub const ALL: [Self; [$($word),+].len()] = [$(Self::$value),+];
            pub const WORDS: [&'static str; Self::ALL.len()] = [$($word),+];

            pub fn word(self) -> &'static str {
                Self::WORDS[self as usize]
            }
        }
    };
}
pub(crate) use worded;
