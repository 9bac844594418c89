//! The cases in which a filter that sets a header leaves the client's own value in place.

use std::fmt;

/// It is displayed as a clause about the filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    Matcher,
    Disabled,
    /// By this setting, a filter for authentication lets a request pass unchanged.
    Lenient(&'static str),
    NoToken,
    Script,
    OnlySomeRoutes,
    EmptyValue,
    Appended,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Matcher => "a matcher decides whether it runs",
            Self::Disabled => "it may be disabled on a route with covered requests",
            Self::Lenient(setting) => return write!(f, "it has {setting}"),
            Self::NoToken => {
                "not all covered paths, in upper and lower case, require a token that sets it"
            }
            Self::Script => "its script may take another way",
            Self::OnlySomeRoutes => "only some routes let it set the header",
            Self::EmptyValue => "Envoy skips a mutation whose value is empty",
            Self::Appended => "it adds a line after the client's",
        })
    }
}
