//! Enums whose values have stable numbers and names.

/// Declares an enum with stable numbers and the names shown to users and in JSON.
macro_rules! numbered {
    ($(#[$doc:meta])* $name:ident: $number_type:ident {
        $($(#[$vdoc:meta])* $variant:ident = $number:literal $word:literal),* $(,)?
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
        #[repr($number_type)]
        pub enum $name { $($(#[$vdoc])* $variant = $number),* }

        impl $name {
            /// All values, in order of their numbers.
            pub const ALL: &'static [$name] = &[$($name::$variant),*];

            pub fn from_number(number: $number_type) -> Option<Self> {
                match number { $($number => Some(Self::$variant),)* _ => None }
            }

            pub fn word(self) -> &'static str {
                match self { $(Self::$variant => $word),* }
            }

            pub fn from_word(word: &str) -> Option<Self> {
                match word { $($word => Some(Self::$variant),)* _ => None }
            }
        }

        $crate::encoding::field_as!(
            $name, $number_type, Varint,
            empty $name::ALL[0],
            to |value| *value as $number_type,
            from $name::from_number
        );

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.word())
            }
        }
    };
}

pub(crate) use numbered;
