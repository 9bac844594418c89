//! The kinds of SQL servers, which a URL names by its scheme.

/// Code that tells servers apart matches on this, or on a [`Location`](crate::Location), without a
/// wildcard. The linter has no driver, so a test holds its own list to [`Self::ALL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerKind {
    Postgres,
}

impl ServerKind {
    /// No URL names a kind that is missing here.
    pub const ALL: [Self; 1] = [Self::Postgres];

    pub fn from_url(text: &str) -> Option<Self> {
        let (scheme, _) = text.split_once("://")?;

        Self::ALL
            .into_iter()
            .find(|kind| kind.schemes().contains(&scheme))
    }

    pub const fn schemes(self) -> &'static [&'static str] {
        match self {
            Self::Postgres => &["postgres", "postgresql"],
        }
    }

    /// Its name in messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
        }
    }
}
