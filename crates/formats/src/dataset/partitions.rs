//! Hive partitioning: directories named `column=value`.

use crate::Constants;

const NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// The partition columns in the path of a file. Of equal names, the innermost counts.
pub fn partition_columns(path: &str) -> Constants {
    let mut columns = Constants::new();
    for (name, value) in path.rsplit('/').skip(1).filter_map(|directory| directory.split_once('=')) {
        let name = unescape(name);
        if !name.is_empty() && columns.iter().all(|known| known.0 != name) {
            columns.insert(0, (name, (value != NULL).then(|| unescape(value))));
        }
    }
    columns
}

/// Decodes `%XX`. If the result is not valid text, the writer did not escape it.
fn unescape(text: &str) -> String {
    let (mut rest, mut bytes) = (text.as_bytes(), Vec::new());
    while let [first, tail @ ..] = rest {
        let digit = |index: usize| char::from(*tail.get(index)?).to_digit(16);
        let escaped = digit(0).zip(digit(1)).filter(|_| *first == b'%');
        bytes.push(escaped.map_or(*first, |(high, low)| (high * 16 + low) as u8));
        rest = if escaped.is_some() { &tail[2..] } else { tail };
    }
    String::from_utf8(bytes).ok().filter(|text| !text.contains('\0')).unwrap_or_else(|| text.into())
}

#[cfg(test)]
mod unit {
    #[test]
    fn directories_are_unescaped() {
        let found = super::partition_columns("/a=0/x/a=%C3%A9%2F+=/b=__HIVE_DEFAULT_PARTITION__/c=5%/d=%00/e=1.json");
        let found: Vec<_> = found.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        assert_eq!(found, [("a", Some("é/+=")), ("b", None), ("c", Some("5%")), ("d", Some("%00"))]);
    }
}
