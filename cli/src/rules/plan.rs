//! The flags and the schema, resolved into one value.
//!
//! [`resolve`] is pure, so a migration matters exactly if it gives another [`Plan`].

mod aliases;
mod catalog;
mod children;
mod conditions;
mod edit;
mod error;
mod grants;
mod partial_keys;
mod select;
mod spellings;
mod surprises;
mod tables;

use std::collections::BTreeSet;
use std::sync::Arc;

use kvwatch::Selector;

pub(crate) use self::catalog::{Catalog, Spellings, TableNames, table_name};
use self::error::PlanError;
pub(crate) use self::surprises::Findings;
use self::tables::Planner;
pub(crate) use self::tables::{Keyed, has_columns, needed_columns};
use super::policy::Policy;
use crate::args::Keys;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Plan {
    /// The keys that the user has asked for.
    pub(crate) selector: Selector,
    pub(crate) keyed: Vec<Keyed>,
    pub(crate) policy: Arc<Policy>,
    /// The types and words that need [`Catalog::spellings`].
    pub(crate) constants: BTreeSet<(String, String)>,
}

/// Returns the plan, and the flags that probably do not work as meant. The caller decides whether a leak stops it.
pub(crate) fn resolve(keys: &Keys, catalog: &Catalog) -> Result<(Plan, Findings), PlanError> {
    let mut planner = Planner::resolve(keys, catalog)?;
    let mut findings = planner.find_surprises();
    let keyed = planner.keyed();
    let selector = if planner.policy.has_rules() {
        let served = planner.policy.tables.iter().filter(|table| !table.is_set);
        Selector::any(served.map(|table| Selector::prefix(&table.prefix)))
    } else {
        planner.narrow(&keyed)?
    };
    let plan = Plan {
        selector,
        keyed,
        policy: Arc::new(planner.policy),
        constants: planner.constants,
    };
    findings.warnings.extend(planner.warnings);
    Ok((plan, findings))
}
