//! The locale and the encoding of both databases, which no DDL can change. The locale is the default collation of every column.

use super::local;
use super::source::Source;
use pgrx::spi::quote_literal;
use serde::Deserialize;

/// Its name in a repair script and for `ignore_mirror_definitions`.
pub const KEY: &str = "locale of the database";

/// Versions differ in the columns of `pg_database`.
const QUERY: &str = "SELECT json_build_object('encoding', pg_encoding_to_char(encoding), 'collate', datcollate, 'ctype', datctype,
        'provider', coalesce(j ->> 'datlocprovider', 'c'), 'locale', coalesce(j ->> 'datlocale', j ->> 'daticulocale'), 'rules', j ->> 'daticurules')
    FROM pg_database d, to_jsonb(d) j WHERE datname = current_database()";

#[derive(Default, Deserialize)]
struct Locale {
    encoding: String,
    collate: String,
    ctype: String,
    provider: String,
    locale: Option<String>,
    rules: Option<String>,
}

impl Locale {
    /// As options of CREATE DATABASE.
    fn sql(&self) -> String {
        let name = quote_literal(self.locale.as_deref().unwrap_or_default());
        let provider = match self.provider.as_str() {
            "i" => format!("icu ICU_LOCALE {name}"),
            "b" => format!("builtin BUILTIN_LOCALE {name}"),
            _ => "libc".into(),
        };
        let rules = self.rules.as_ref().map_or(String::new(), |rules| format!(" ICU_RULES {}", quote_literal(rules)));
        let (collate, ctype) = (quote_literal(&self.collate), quote_literal(&self.ctype));
        format!("LOCALE_PROVIDER {provider}{rules} LC_COLLATE {collate} LC_CTYPE {ctype}")
    }

    fn equals(&self, other: &Self) -> bool {
        let names = |it: &Self| [&it.collate, &it.ctype, it.locale.as_deref().unwrap_or_default()].map(normalized);
        self.provider == other.provider && self.rules == other.rules && names(self) == names(other)
    }
}

/// `en_US.UTF-8` and `en_US.utf8` are one locale, and so are `C` and `POSIX`.
fn normalized(name: &str) -> String {
    if name == "POSIX" { "c".into() } else { name.to_lowercase().replace(['-', '_'], "") }
}

/// Sentences on how the local database differs from the source.
pub struct Differences {
    pub locale: Option<String>,
    pub encoding: Option<String>,
}

/// Needs a transaction.
pub fn compare(source: &Source) -> Differences {
    let theirs: Locale = source.query(QUERY, &[]).pop().unwrap_or_default();
    let ours: Locale = local::query(QUERY, &[]).pop().unwrap_or_default();
    let locale = format!(
        "The source has {}, and this database has {}, so text can sort and change case differently.",
        theirs.sql(),
        ours.sql()
    );
    let encoding = format!("the source has encoding {}, and this database has {}", theirs.encoding, ours.encoding);
    Differences {
        locale: (!theirs.equals(&ours)).then_some(locale),
        encoding: (theirs.encoding != ours.encoding).then_some(encoding),
    }
}
