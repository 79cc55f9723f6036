//! The least that an index scan or a bitmap scan can cost.
//!
//! | The index conditions have | The scan is assumed to find |
//! |---|---|
//! | Constants, in a B-tree | The entries that the index has, because statistics can be outdated |
//! | Equalities with values of other rows | As many rows as a rare value has |
//! | Anything else, such as the parameters of a generic plan | One row |

use crate::execution::lookup_cost;
use crate::pg::catalog::statistic;
use crate::pg::index::conditions::{Condition, IndexMethod, PlannedScan};
use crate::pg::memory::stack;
use crate::pg::node::{NodeList, NodeRef, PlanView, Ref, costs, field, nodes};
use crate::pg::pg_sys::{Oid, Plan};
use crate::pg::{OpenRel, Rel};

/// The price of one execution, and the share of the estimated rows that it returns.
#[derive(Clone, Copy)]
pub struct Price {
    pub cost: f64,
    pub share: f64,
}

/// What is known about the entries that an index scan reads.
enum Entries {
    /// This share of the estimate.
    Estimated(f64),
    /// These, and no more.
    Counted(Count),
    /// These, and an unknown number of further ones.
    AtLeast(Count),
}

#[derive(Clone, Copy, Default)]
struct Count {
    entries: f64,
    /// How often the heap page differs from that of the preceding entry.
    pages: f64,
}

impl Count {
    fn price(self) -> f64 {
        lookup_cost::of_entries(self.entries, self.pages)
    }
}

/// A scan of one table.
pub struct Lookup<'a> {
    pub table: OpenRel,
    /// How often the scan runs.
    pub loops: f64,
    /// The price of the entries that may still be counted for this statement.
    pub budget: &'a mut f64,
}

impl Lookup<'_> {
    /// For an Index Scan, Index Only Scan or Bitmap Heap Scan that PostgreSQL costs as `planned`.
    pub fn price(&mut self, plan: Ref<Plan>, planned: f64) -> Price {
        match plan.view() {
            PlanView::IndexScan(scan) => self.index_scan(plan, planned, scan.indexid, nodes!(scan.indexqual)),
            PlanView::IndexOnlyScan(scan) => self.index_scan(plan, planned, scan.indexid, nodes!(scan.indexqual)),
            _ => {
                let Some(bitmap) = field!(plan.lefttree) else { return Price { cost: planned, share: 1.0 } };
                let share = self.bitmap_share(bitmap);
                Price { cost: lookup_cost::of_scan(planned, bitmap.plan_rows) * share, share }
            }
        }
    }

    fn index_scan(&mut self, plan: Ref<Plan>, planned: f64, index: Oid, conditions: NodeList) -> Price {
        let reads_heap = matches!(plan.view(), PlanView::IndexScan(_));
        // SAFETY: both are fields of the node, and the planner's locks last until the transaction ends.
        let scan = unsafe { PlannedScan::open(index, conditions) };
        let rows = plan.plan_rows;
        // The plan does not say how many entries a filter rejects.
        let is_filtered = !plan.qual.is_null() || scan.as_ref().is_some_and(has_inner_conditions);
        let is_repeated = scan.as_ref().is_some_and(|scan| scan.conditions().iter().any(has_parameter));
        let of_key = scan.as_ref().and_then(|scan| self.price_of_key(scan, reads_heap));
        let estimate = of_key.unwrap_or_else(|| match (is_filtered, is_repeated) {
            (false, _) => lookup_cost::of_scan(planned, rows),
            (true, false) => lookup_cost::of_adjacent_rows(planned),
            (true, true) => lookup_cost::of_scan(planned, rows.max(planned / costs::random_page_cost())),
        });
        match self.entries(scan.as_ref(), reads_heap) {
            Entries::Estimated(share) => Price { cost: estimate * share, share },
            Entries::Counted(count) => {
                Price { cost: count.price().min(estimate), share: (count.entries / rows).min(1.0) }
            }
            Entries::AtLeast(count) => {
                // The remaining entries are probably as scattered as the first ones.
                let discount = count.price() / lookup_cost::planned_for_entries(count.entries, count.pages);
                Price { cost: (planned * discount).max(lookup_cost::of_scan(planned, rows)), share: 1.0 }
            }
        }
    }

    /// The price for an average value, if the scan's only condition is an equality with a parameter.
    ///
    /// PostgreSQL charges a loop only once for each page, although each visit takes about as long as the first.
    fn price_of_key(&self, scan: &PlannedScan, reads_heap: bool) -> Option<f64> {
        let [key] = scan.conditions() else { return None };
        if !key.is_equality || !has_parameter(key) {
            return None;
        }
        let skew = skew_of(self.table.rel(), scan.index(), key.column)?;
        let (_, indexed_rows) = scan.index().measured_rows()?;
        let entries = indexed_rows * skew.present / skew.distinct;
        let pages = if reads_heap { entries * (1.0 - skew.correlation.powi(2)) } else { 0.0 };
        Some(lookup_cost::of_lookup(entries, pages))
    }

    /// The share of the estimated rows that a Bitmap Index Scan, BitmapAnd or BitmapOr finds.
    fn bitmap_share(&mut self, plan: Ref<Plan>) -> f64 {
        stack::check_depth();
        match plan.view() {
            PlanView::BitmapAnd(all) => {
                nodes!(all.bitmapplans).items().map(|input| self.bitmap_share(input)).fold(1.0, f64::min)
            }
            PlanView::BitmapOr(any) => {
                let inputs = nodes!(any.bitmapplans).items::<Plan>();
                let estimated: f64 = inputs.clone().map(|input| input.plan_rows).sum();
                inputs.map(|input| input.plan_rows * self.bitmap_share(input)).sum::<f64>() / estimated.max(1.0)
            }
            PlanView::BitmapIndexScan(bitmap) => {
                // SAFETY: both are fields of the node, and the planner's locks last until the transaction ends.
                let scan = unsafe { PlannedScan::open(bitmap.indexid, nodes!(bitmap.indexqual)) };
                match self.entries(scan.as_ref(), true) {
                    Entries::Estimated(share) => share,
                    Entries::Counted(count) => (count.entries / plan.plan_rows.max(1.0)).min(1.0),
                    Entries::AtLeast(_) => 1.0,
                }
            }
            _ => 1.0,
        }
    }

    fn entries(&mut self, scan: Option<&PlannedScan>, reads_heap: bool) -> Entries {
        let Some(scan) = scan else { return Entries::Estimated(0.0) };
        let method = IndexMethod::of(scan.index().oid());
        // Zone maps skip the blocks that BRIN skips.
        if method == IndexMethod::Brin {
            return Entries::Estimated(1.0);
        }
        if scan.conditions().iter().any(has_parameter) {
            return Entries::Estimated(self.parameterized_share(scan));
        }
        if method != IndexMethod::Btree {
            return Entries::Estimated(0.0);
        }
        if *self.budget <= 0.0 {
            return Entries::Estimated(1.0);
        }
        self.count(scan, reads_heap)
    }

    fn count(&mut self, scan: &PlannedScan, reads_heap: bool) -> Entries {
        let budget = *self.budget;
        let mut count = Count::default();
        let mut block = None;
        let is_complete = scan.read_entries(self.table.rel(), |tid| {
            count.entries += 1.0;
            if reads_heap && block.replace(tid.block()) != Some(tid.block()) {
                count.pages += 1.0;
            }
            count.price() < budget
        });
        *self.budget -= count.price();
        match is_complete {
            Some(true) => Entries::Counted(count),
            Some(false) => Entries::AtLeast(count),
            None => Entries::Estimated(0.0),
        }
    }

    /// PostgreSQL assumes an average value for a parameter. That holds only for a scan that runs for most values.
    fn parameterized_share(&self, scan: &PlannedScan) -> f64 {
        let share_of = |condition: &Condition| {
            let is_external = |node: NodeRef| node.as_param().is_some_and(|parameter| parameter.is_external());
            if !condition.is_equality || condition.operand.is_some_and(|it| it.contains(&mut { is_external })) {
                return 0.0;
            }
            let Some(skew) = skew_of(self.table.rel(), scan.index(), condition.column) else { return 0.0 };
            skew.rare_share.max(self.loops / skew.distinct).min(1.0)
        };
        scan.conditions().iter().filter(|condition| has_parameter(condition)).map(share_of).product()
    }
}

fn has_parameter(condition: &Condition) -> bool {
    condition.operand.is_some_and(|operand| operand.contains(&mut |node| node.as_param().is_some()))
}

/// Whether the scan tests conditions on entries within its bounds.
fn has_inner_conditions(scan: &PlannedScan) -> bool {
    scan.bounds().count() < scan.conditions().len()
}

/// The statistics of an index expression belong to the index.
fn skew_of(table: Rel, index: Rel, column: usize) -> Option<statistic::Skew> {
    let (_, rows) = table.measured_rows()?;
    match *index.indexed_columns().get(column)? {
        0 => statistic::skew(index.oid(), column as i16 + 1, rows),
        attribute => statistic::skew(table.oid(), attribute, rows),
    }
}
