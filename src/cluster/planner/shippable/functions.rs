//! The shippability of functions and aggregates.

use super::Shippability::{self, *};
use super::{extensions, objects};
use crate::cluster::planner::function_effects::{self, Dependence};
use crate::pg::catalog::{self, Catalog, Function, Volatility};
use crate::pg::node::build::orochi_function_name;
use crate::pg::pg_sys::Oid;
use std::cell::RefCell;
use std::collections::HashMap;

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
    if definition.is_aggregate {
        return function_effects::aggregate_steps(function).map(of_function).fold(Portable, Ord::max);
    }
    match Volatility::of(function) {
        volatility if catalog::is_builtin(function) => match Dependence::of(&definition, volatility) {
            Dependence::None => Portable,
            Dependence::OutputStyles => Formatting,
            Dependence::Chance => Random,
            Dependence::Node => NodeDependent,
            Dependence::Session => CoordinatorOnly,
        },
        Volatility::Immutable => Portable,
        Volatility::Stable if extensions::make_portable(function, &definition.name) => Portable,
        _ => NodeDependent,
    }
}
