//! The data files under an S3 prefix.

use crate::objects::client::Objects;
use crate::objects::fault::Fault;
use orochi_formats::dataset::{LOG_DIRECTORIES, ManagedTable, Selection};
use orochi_objects::Object;
use std::cell::Cell;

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
    /// Whether the last complete listing was in key order.
    is_sorted: Cell<bool>,
}

/// A part of a listing.
pub struct Page {
    pub files: Vec<Object>,
    /// Where the listing continues. `None` at its end.
    pub last_key: Option<String>,
    /// If the bucket does not sort, this is the whole listing, which took so many requests.
    pub unsorted_requests: Option<u32>,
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
            is_sorted: Cell::new(true),
        }
    }

    /// The next files in key order.
    pub fn page(&self, after: Option<&str>) -> Result<Page, Problem> {
        if self.is_sorted.get()
            && let Some(listed) = self.objects.list_if_sorted(&self.prefix, after)?
        {
            let last_key = listed.last().map(|last| last.key.clone());
            return Ok(Page { files: self.select(listed)?, last_key, unsorted_requests: None });
        }
        let mut files = Vec::new();
        let requests = self.list_all(|page| files.extend(page))?;
        files.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Ok(Page { files, last_key: None, unsorted_requests: Some(requests) })
    }

    /// Lists all files, in any order. Success proves that none belongs to a table, whose log may follow its data or be outside the prefix.
    pub fn scan(&self, each: impl FnMut(Vec<Object>)) -> Result<(), Problem> {
        self.list_all(each)?;
        self.reject_enclosing_table()
    }

    /// Returns the number of requests.
    fn list_all(&self, mut each: impl FnMut(Vec<Object>)) -> Result<u32, Problem> {
        let (mut requests, mut is_sorted, mut last_key) = (0, true, String::new());
        for page in self.objects.pages(&self.prefix) {
            let page = page?;
            is_sorted &= page.is_sorted && page.objects.first().is_none_or(|first| first.key > last_key);
            last_key = page.objects.last().map_or(last_key, |last| last.key.clone());
            requests += 1;
            each(self.select(page.objects)?);
        }
        self.is_sorted.set(is_sorted);
        Ok(requests)
    }

    fn select(&self, mut listed: Vec<Object>) -> Result<Vec<Object>, Problem> {
        self.reject_tables(&listed)?;
        listed.retain(|file| self.selections.iter().any(|selection| selection.contains(&file.key)));
        Ok(listed)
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

    /// Looks for a log of an unknown format among the skipped directories below the prefix.
    fn suggested_table(&self, key: &str) -> Option<ManagedTable> {
        let mut start = key.starts_with(&self.prefix).then(|| self.prefix.rfind('/').map_or(0, |slash| slash + 1))?;
        while let Some(length) = key[start..].find('/') {
            let end = start + length;
            if let Some(table) = ManagedTable::suggested_by(&key[..start], &key[start..end])
                && !self.selections.iter().any(|selection| selection.reaches(&key[..=end]))
            {
                return Some(table);
            }
            start = end + 1;
        }
        None
    }

    fn reject_tables(&self, listed: &[Object]) -> Result<(), Problem> {
        let mut tables = listed
            .iter()
            .filter(|_| !self.ignores_table_log)
            .filter_map(|object| ManagedTable::revealed_by(&object.key).or_else(|| self.suggested_table(&object.key)));
        match tables.find(|table| self.selections.iter().any(|selection| selection.reaches(&table.root))) {
            Some(table) => Err(Problem::Managed(ManagedTable { root: format!("{}{}", self.url, table.root), ..table })),
            None => Ok(()),
        }
    }
}
