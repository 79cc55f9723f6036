//! What the result of a built-in function depends on besides its arguments. Its volatility alone does not say that.

use crate::pg::catalog::{self, BuiltinType, Function, Volatility};
use crate::pg::pg_sys::Oid;

const TIMES: [Oid; 6] = [
    BuiltinType::Date.oid(),
    BuiltinType::Time.oid(),
    BuiltinType::TimeTz.oid(),
    BuiltinType::Timestamp.oid(),
    BuiltinType::TimestampTz.oid(),
    BuiltinType::Interval.oid(),
];

/// Stable only because of enum labels, the encoding, or settings that follow the session: the time zone, date order and locale.
const PORTABLE: &str = "date_trunc date_part extract make_timestamptz timezone to_char to_date to_number to_timestamp date_in time_in \
    timetz_in timestamp_in timestamptz_in enum_in enum_out enum_first enum_last enum_range convert convert_from convert_to";
/// They describe a value as it is stored, which its transfer does not preserve.
const STORAGE: &str = "pg_column_size pg_column_compression";
const FORMATTING: &str = "concat concat_ws format array_to_string textanycat anytextcat quote_literal quote_nullable";
const RANDOM: &str = "random random_normal gen_random_uuid uuidv4 uuidv7 clock_timestamp";
/// Immutable, but computed from OIDs.
const BY_OID: &str = "hashenum hashenumextended satisfies_hash_partition";

#[derive(Clone, Copy)]
pub enum Dependence {
    /// Nothing that differs between the nodes of a session.
    None,
    OutputStyles,
    /// A random number or the clock.
    Chance,
    /// The catalog, OIDs or transaction of the node that evaluates it.
    Node,
    /// The client's backend, which it may also change.
    Session,
}

impl Dependence {
    pub fn of(function: &Function, volatility: Volatility) -> Self {
        let name = function.name.as_str();
        let is_among = |names: &str| names.split(' ').any(|other| other == name);
        let converts = name.contains("json") || name.ends_with("_in") || name.ends_with("_out");
        match volatility {
            Volatility::Immutable if is_among(BY_OID) => Self::Node,
            Volatility::Immutable if is_among("float4out float8out interval_out") => Self::OutputStyles,
            Volatility::Immutable => Self::None,
            Volatility::Volatile if is_among(RANDOM) => Self::Chance,
            Volatility::Volatile => Self::Session,
            _ if is_among(STORAGE) || is_among(PORTABLE) => Self::None,
            _ if is_time_arithmetic(function) && !function.arguments.is_empty() && name != "age" => Self::None,
            _ if is_among(FORMATTING) || converts => Self::OutputStyles,
            _ => Self::Node,
        }
    }
}

/// Whether a function may raise an error. An overflow of a time does not count.
pub fn may_fail(function: Oid) -> bool {
    !(catalog::is_leakproof(function) || catalog::is_builtin(function) && is_time_arithmetic(&Function::get(function)))
}

/// `now()`, and casts, comparisons and sums of times.
fn is_time_arithmetic(function: &Function) -> bool {
    function.arguments.iter().all(|kind| TIMES.contains(kind))
        && (TIMES.contains(&function.result) || BuiltinType::Bool.is(function.result))
}
