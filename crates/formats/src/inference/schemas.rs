//! Column types from the schemas of Parquet and Avro files. Every file's schema is read, and no rows.

use super::sample::Sample;
use super::{Error, Evidence, Files, Request};
use crate::avro::{AvroSchema, Type as AvroType};
use crate::avro_file::embedded_schema;
use crate::blob::Content;
use crate::memory::Budget;
use crate::options::Format;
use crate::parquet_footer::Footer;
use crate::parquet_values::Logical as ParquetLogical;
use crate::reader::{self, catch_panic};
use crate::typed::{Declared, Logical};
use crate::{Field, Fields, Kind, Selector};
use parquet::basic::{ConvertedType, Type as Physical};
use std::collections::HashMap;
use std::io;

/// PostgreSQL's limit for a declared precision.
const MAX_PRECISION: u64 = 1000;

/// A column type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DeclaredType {
    name: &'static str,
    precision_and_scale: Option<(u64, u64)>,
    is_array: bool,
}

/// What a schema says about a scalar beyond its [`Declared`] type.
#[derive(Default, Clone, Copy)]
struct Details {
    integer_type: Option<&'static str>,
    precision_and_scale: Option<(u64, u64)>,
    is_utc: bool,
    /// A timestamp that the reader delivers as a string.
    is_timestamp_string: bool,
    /// All values are NULL.
    is_null: bool,
}

pub fn read(files: &mut dyn Files, request: &Request) -> Result<Sample, Error> {
    let mut sample = Sample { files: files.names().len(), ..Sample::new(request.options) };
    let whole = Field { name: "row".into(), selector: Selector::Path(Vec::new()), kind: Kind::Json };
    let fields = Fields::new(vec![whole], true);
    for index in 0..sample.files {
        let content = files.open(index, Some(request.format))?;
        let reader = reader::open(request.format, request.options, &fields, &content, 0, true, request.memory_limit)?;
        let Some(Declared::Struct(members)) = reader.layout().schema.as_deref() else { continue };
        let budget = Budget::new(request.memory_limit);
        let details = catch_panic(|| match request.format {
            Format::Parquet => parquet_details(&content, &budget),
            _ => avro_details(&content, budget),
        })?;
        for (name, declared) in members {
            let details = details.get(name).copied().unwrap_or_default();
            let index = sample.fields.entry(name, || Evidence::Declared(Vec::new()))?;
            let found = DeclaredType::of(declared, details);
            if let Evidence::Declared(types) = &mut sample.fields.fields[index].1
                && !details.is_null
                && !types.contains(&found)
            {
                types.push(found);
            }
        }
    }
    Ok(sample)
}

/// By top-level field. Those of a nested field describe its last leaf.
fn parquet_details(content: &Content, budget: &Budget) -> io::Result<HashMap<String, Details>> {
    let footer = Footer::read(&*content.blob, budget)?;
    let file = footer.metadata.file_metadata();
    let mut found = HashMap::new();
    for (column, logical) in file.schema_descr().columns().iter().zip(ParquetLogical::of_columns(file, budget)?) {
        let integer_type = match (column.physical_type(), column.converted_type()) {
            (_, ConvertedType::UINT_64) => "numeric",
            (Physical::INT64, _) | (_, ConvertedType::UINT_32) => "bigint",
            _ => "integer",
        };
        let details = Details {
            integer_type: Some(integer_type),
            precision_and_scale: column.type_precision().try_into().ok().zip(column.type_scale().try_into().ok()),
            is_utc: matches!(
                logical,
                ParquetLogical::Timestamp { is_utc: true, .. } | ParquetLogical::Time { is_utc: true, .. }
            ),
            is_null: matches!(column.logical_type_ref(), Some(parquet::basic::LogicalType::Unknown))
                && column.path().parts().len() == 1,
            is_timestamp_string: false,
        };
        found.extend(column.path().parts().first().map(|name| (name.clone(), details)));
    }
    Ok(found)
}

fn avro_details(content: &Content, budget: Budget) -> io::Result<HashMap<String, Details>> {
    let schema = AvroSchema::embedded(&embedded_schema(content, budget)?)?;
    let mut found = HashMap::new();
    for (name, innermost) in schema.innermost_types() {
        let mut details = Details::default();
        match *innermost {
            AvroType::Null => details.is_null = true,
            AvroType::Int => details.integer_type = Some("integer"),
            AvroType::Decimal { precision, scale, .. } => {
                details.precision_and_scale = Some((precision.unsigned_abs(), scale.unsigned_abs()));
            }
            AvroType::Timestamp { is_utc, .. } => details.is_utc = is_utc,
            AvroType::ConnectTimestamp { is_utc } => {
                details.is_utc = is_utc;
                details.is_timestamp_string = true;
            }
            _ => {}
        }
        found.insert(name.into(), details);
    }
    Ok(found)
}

impl DeclaredType {
    const fn named(name: &'static str) -> Self {
        Self { name, precision_and_scale: None, is_array: false }
    }

    /// A list of scalars is an array, and anything else that is nested is `jsonb`.
    fn of(declared: &Declared, details: Details) -> Self {
        let Declared::List(element) = declared else { return Self::scalar(declared, details) };
        match Self::scalar(element, details) {
            nested @ Self { name: "jsonb", .. } => nested,
            scalar => Self { is_array: true, ..scalar },
        }
    }

    fn scalar(declared: &Declared, details: Details) -> Self {
        Self::named(match declared {
            Declared::Decimal => {
                let is_valid =
                    |(precision, scale): &(u64, u64)| (1..=MAX_PRECISION).contains(precision) && scale <= precision;
                let precision_and_scale = details.precision_and_scale.filter(is_valid);
                return Self { precision_and_scale, ..Self::named("numeric") };
            }
            Declared::Boolean => "boolean",
            Declared::Integer => details.integer_type.unwrap_or("bigint"),
            Declared::Float => "double precision",
            Declared::Real => "real",
            Declared::String if details.is_timestamp_string => return Self::scalar(&Declared::Timestamp, details),
            Declared::String => "text",
            Declared::Binary => "bytea",
            Declared::Uuid => "uuid",
            Declared::Date | Declared::Logical(Logical::Date) => "date",
            Declared::Time if details.is_utc => "timetz",
            Declared::Time | Declared::Logical(Logical::Time(_)) => "time",
            Declared::Timestamp if details.is_utc => "timestamptz",
            Declared::Timestamp | Declared::Logical(Logical::Timestamp(_)) => "timestamp",
            Declared::Interval | Declared::Duration { .. } | Declared::Logical(Logical::Duration(_)) => "interval",
            Declared::Logical(Logical::Decimal { .. } | Logical::VariableScaleDecimal) => "numeric",
            _ => "jsonb",
        })
    }

    /// The type that holds the values of both without rounding.
    fn merge(self, other: Self) -> Option<Self> {
        const WIDENINGS: [&[&str]; 3] =
            [&["integer", "bigint", "numeric"], &["real", "double precision"], &["date", "timestamp"]];
        if self == other {
            return Some(self);
        }
        let chain = WIDENINGS.iter().find(|chain| chain.contains(&self.name) && chain.contains(&other.name))?;
        let name = chain.iter().rfind(|name| [self.name, other.name].contains(name))?;
        (self.is_array == other.is_array).then_some(Self { name, precision_and_scale: None, ..self })
    }

    /// The narrower types would refuse the values of a later file with a wider one.
    fn widest(self) -> Self {
        let name = match self.name {
            "integer" => "bigint",
            "real" => "double precision",
            name => name,
        };
        Self { name, precision_and_scale: None, ..self }
    }

    fn sql(self) -> String {
        let modifier = self.precision_and_scale.map(|(precision, scale)| format!("({precision}, {scale})"));
        format!("{}{}{}", self.name, modifier.unwrap_or_default(), if self.is_array { "[]" } else { "" })
    }
}

pub fn common_type(column: &str, types: &[DeclaredType], is_open_ended: bool) -> Result<String, Error> {
    let mut common = types.first().copied().unwrap_or(DeclaredType::named("text"));
    for other in types {
        common = common.merge(*other).ok_or_else(|| Error::Ambiguous {
            detail: format!("column \"{column}\" is {} in one file and {} in another", common.sql(), other.sql()),
            hint: "Choose its type with option \"types\".",
        })?;
    }
    Ok(if is_open_ended { common.widest() } else { common }.sql())
}
