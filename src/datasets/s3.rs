//! The data files under an S3 prefix.

use crate::objects::client::Objects;
use crate::objects::fault::Fault;
use orochi_formats::dataset::{LOG_DIRECTORIES, ManagedTable, Selection};
use orochi_objects::Object;

#[derive(Debug, thiserror::Error)]
pub enum Problem {
    #[error(transparent)]
    Store(#[from] Fault),
    #[error(transparent)]
    Managed(ManagedTable),
}

pub struct Dataset {
    pub objects: Objects,
    /// `s3://bucket/`
    pub url: String,
    prefix: String,
    /// A key must be in one of them.
    selections: Vec<Selection>,
    ignores_table_log: bool,
}

/// A part of a listing.
pub struct Page {
    pub files: Vec<Object>,
    /// Where the listing continues. `None` at its end.
    pub last_key: Option<String>,
}

impl Dataset {
    /// `pattern` applies to the rest of a key after the prefix.
    pub fn new(bucket: &str, prefix: &str, pattern: Option<&str>, ignores_table_log: bool) -> Self {
        let patterns = pattern.map_or(vec!["*", "*/**"], |pattern| vec![pattern]);
        Self {
            objects: Objects::in_bucket(bucket),
            url: format!("s3://{bucket}/"),
            prefix: prefix.into(),
            selections: patterns.into_iter().map(|pattern| Selection::new(prefix, pattern)).collect(),
            ignores_table_log,
        }
    }

    pub fn page(&self, after: Option<&str>) -> Result<Page, Problem> {
        let mut files = self.objects.list(&self.prefix, after)?;
        self.reject_tables(&files)?;
        let last_key = files.last().map(|last| last.key.clone());
        files.retain(|file| self.selections.iter().any(|selection| selection.contains(&file.key)));
        Ok(Page { files, last_key })
    }

    /// Lists all files. Success proves that none belongs to a table, whose log may follow its data or be outside the prefix.
    pub fn scan(&self, mut each: impl FnMut(Vec<Object>)) -> Result<(), Problem> {
        let mut after = None;
        while let Page { files, last_key: last_key @ Some(_) } = self.page(after.as_deref())? {
            each(files);
            after = last_key;
        }
        self.reject_enclosing_table()
    }

    /// Looks for a log in the directories above the prefix.
    pub fn reject_enclosing_table(&self) -> Result<(), Problem> {
        let roots = std::iter::once("").chain(self.prefix.match_indices('/').map(|(at, _)| &self.prefix[..=at]));
        let logs = roots.flat_map(|root| LOG_DIRECTORIES.map(|name| format!("{root}{name}/")));
        for log in logs.filter(|log| !self.ignores_table_log && !log.starts_with(&self.prefix)) {
            match self.objects.list(&log, None) {
                // A policy may restrict listings to the prefix.
                Err(Fault::Denied { .. }) => {}
                listed => self.reject_tables(&listed?)?,
            }
        }
        Ok(())
    }

    fn reject_tables(&self, listed: &[Object]) -> Result<(), Problem> {
        let mut tables = listed
            .iter()
            .filter(|_| !self.ignores_table_log)
            .filter_map(|object| ManagedTable::revealed_by(&object.key));
        match tables.find(|table| self.selections.iter().any(|selection| selection.reaches(&table.root))) {
            Some(table) => Err(Problem::Managed(ManagedTable { root: format!("{}{}", self.url, table.root), ..table })),
            None => Ok(()),
        }
    }
}
