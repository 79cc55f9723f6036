//! The type of a column, as far as it affects the notation that its input function needs.

/// A domain has the variant of its base type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ColumnType {
    /// `text`, `varchar` and other string types.
    Text,
    Bytea,
    Json,
    Array {
        element: Box<ColumnType>,
        delimiter: char,
    },
    Other,
}
