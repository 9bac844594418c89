//! The kinds of stores, and their names in messages.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    Redis,
    Sqlite,
    Postgres,
}

impl StoreKind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Sqlite => "SQLite",
            Self::Postgres => "PostgreSQL",
        }
    }

    /// What follows "another" in a sentence.
    pub const fn noun(self) -> &'static str {
        match self {
            Self::Redis => "Redis",
            Self::Sqlite => "file",
            Self::Postgres => "database",
        }
    }
}
