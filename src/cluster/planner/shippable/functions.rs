//! The shippability of functions and aggregates.

use super::Shippability::{self, *};
use super::{extensions, objects};
use crate::pg::catalog::aggregate_support::AggregateSupport;
use crate::pg::catalog::{self, BuiltinType, Catalog, Function, Volatility};
use crate::pg::node::build::orochi_function_name;
use crate::pg::pg_sys::Oid;
use std::cell::RefCell;
use std::collections::HashMap;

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
/// Functions of Orochi that trust any call in a deparsed statement.
const RESERVED: [&str; 4] = ["evaluate_on", "exchange_add", "exchange_request", "exchange_rows"];

thread_local! {
    /// The planner asks again for each join order.
    static BUILTIN: RefCell<HashMap<Oid, Shippability>> = RefCell::default();
}

pub fn of_function(function: Oid) -> Shippability {
    BUILTIN.with_borrow(|cached| cached.get(&function).copied()).unwrap_or_else(|| {
        let class = classify(function);
        BUILTIN.with_borrow_mut(|cached| cached.extend(catalog::is_builtin(function).then_some((function, class))));
        class
    })
}

fn classify(function: Oid) -> Shippability {
    let definition = Function::get(function);
    let is_reserved = RESERVED.contains(&definition.name.as_str()) && orochi_function_name(function).is_some();
    if is_reserved || !objects::is_on_all_nodes(Catalog::Function.object(function)) {
        return CoordinatorOnly;
    }
    // Every aggregate is declared immutable.
    if definition.is_aggregate {
        let AggregateSupport { transition, finalize, .. } = AggregateSupport::get(function);
        return std::iter::once(transition).chain(finalize).map(of_function).fold(Portable, Ord::max);
    }
    match Volatility::of(function) {
        volatility if catalog::is_builtin(function) => of_builtin(&definition, volatility),
        Volatility::Immutable => Portable,
        Volatility::Stable if extensions::make_portable(function, &definition.name) => Portable,
        _ => NodeDependent,
    }
}

fn of_builtin(function: &Function, volatility: Volatility) -> Shippability {
    let name = function.name.as_str();
    let is_among = |names: &str| names.split(' ').any(|other| other == name);
    match volatility {
        Volatility::Immutable if is_among(BY_OID) => NodeDependent,
        Volatility::Immutable if is_among("float4out float8out interval_out") => Formatting,
        Volatility::Immutable => Portable,
        Volatility::Volatile if is_among(RANDOM) => Random,
        Volatility::Volatile => CoordinatorOnly,
        _ if is_among(STORAGE) => Portable,
        _ if is_among(PORTABLE) || is_time_arithmetic(function) && !function.arguments.is_empty() && name != "age" => {
            Portable
        }
        _ if is_among(FORMATTING) || name.contains("json") || name.ends_with("_in") || name.ends_with("_out") => {
            Formatting
        }
        _ => NodeDependent,
    }
}

/// `now()`, and casts, comparisons and sums of times.
pub fn is_time_arithmetic(function: &Function) -> bool {
    function.arguments.iter().all(|kind| TIMES.contains(kind))
        && (TIMES.contains(&function.result) || BuiltinType::Bool.is(function.result))
}
