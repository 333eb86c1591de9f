//! Generates `Rejection`, its methods and `CODES` from the table of rejections.

/// Takes a list of sections. Each section is a macro that appends its entries and calls this macro again.
///
/// An entry is an enum variant, `=>`, and these keys in this order. Expressions see the variant's fields by reference.
///
/// - `code`: the stable name. `proto::codes::Code::of` maps it to the HTTP status, gRPC status and exit code.
/// - `retryable`: optional, `false` by default.
/// - `detail`: a `String` or `&str`. To reword a rejection of feature level 6 or below, write `detail(level):`, and keep
///   the wording of those levels.
/// - `hint`: a `String` or `&str`.
/// - `measure`: the measured value and the limit, as a pair of `Display` values.
macro_rules! rejections {
    ([$section:ident $($later:ident)*] $($entries:tt)*) => {
        $section! { [$($later)*] $($entries)* }
    };
    ([] $(
        $(#[$doc:meta])*
        $name:ident $({ $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })? => {
            code: $code:literal,
            $(retryable: $retryable:literal,)?
            detail $(($level:ident))?: $detail:expr,
            hint: $hint:expr,
            measure: $measure:expr,
        }
    )*) => {
        /// The reason why a command was not carried out.
        #[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
        pub enum Rejection {
            $($(#[$doc])* $name $({ $($(#[$field_doc])* $field: $type,)* })?,)*
        }

        /// The code of every rejection, in the order of the variants.
        pub const CODES: &[&str] = &[$($code),*];

        #[allow(unused_variables, reason = "each expression sees all fields of its variant")]
        impl Rejection {
            /// Returns the stable, documented code.
            #[must_use]
            pub fn code(&self) -> &'static str {
                match self {
                    $(Self::$name { .. } => $code,)*
                }
            }

            /// Returns true if the same request may succeed later. Such rejections are not remembered for retries.
            #[must_use]
            pub fn is_retryable(&self) -> bool {
                match self {
                    $($(Self::$name { .. } => $retryable,)?)*
                    _ => false,
                }
            }

            /// Describes the rejection in the wording of a feature level.
            ///
            /// Up to feature level 6, apply stores this sentence when it refuses to execute a staged request, and nodes hash
            /// it. So the wording at those levels stays. From level 7 on, apply stores the code.
            #[must_use]
            pub fn detail_at(&self, level: u32) -> String {
                match self {
                    $(Self::$name { $($($field,)*)? } => {
                        $(let $level = level;)?
                        String::from($detail)
                    })*
                }
            }

            /// Returns the caller's next step, in one line.
            #[must_use]
            pub fn hint(&self) -> String {
                match self {
                    $(Self::$name { $($($field,)*)? } => String::from($hint),)*
                }
            }

            /// Returns the measured value and the limit that it broke, with units. Either is empty if it does not apply.
            #[must_use]
            pub fn measure(&self) -> (String, String) {
                match self {
                    $(Self::$name { $($($field,)*)? } => to_strings($measure),)*
                }
            }
        }
    };
}
