//! The tables that a plan reads, and the result columns that copy their columns.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use datafusion::common::DFSchema;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Distinct, Expr, JoinType, LogicalPlan, Operator, TableScan};
use tidegate_change::Result;
use tidegate_change::spec::{ColumnChange, ResolvedSpec};
use tidegate_delta::Domain;
use tidegate_delta::actions::{DomainMetadata, SPEC_DOMAIN};
use tidegate_engine::lineage::{DOMAIN, Lineage, LineageInput, column_id};
use tidegate_query::Scan;

use super::Planner;
use crate::error::from_datafusion;
use crate::sources::TableRows;

/// The relations and lowercase columns whose values a result column copies.
pub(crate) type Origins = Vec<(TableScan, String)>;

impl Planner<'_> {
    /// Adds the tables that a statement has read to the lineage of its target, which keeps other rows.
    /// The `reassigned` columns get other values, and so are no longer copies.
    pub(crate) fn extend_lineage(
        &self,
        target: &str,
        mut read: Vec<LineageInput>,
        reassigned: &[String],
    ) -> Result<()> {
        let mut lost = BTreeSet::new();
        if let Some(scan) = self
            .pinned
            .get(target)
            .filter(|scan| scan.snapshot.domains.contains_key(DOMAIN))
        {
            let changes = column_changes(scan)?;
            lost.extend(reassigned.iter().map(|name| column_id(&changes, name)));
            // So is a column that is left behind when the table copies values between its own rows.
            let own_reads = read.iter().filter(|input| input.name == target);
            for copies in own_reads
                .map(LineageInput::known_copies)
                .filter(|copies| !copies.is_empty())
            {
                let fields = scan.snapshot.schema().arrow().fields().iter();
                let ids = fields.map(|field| column_id(&changes, field.name()));
                lost.extend(ids.filter(|id| {
                    let mut targets = copies.get(id).into_iter().flatten();
                    !targets.any(|name| column_id(&changes, name) == *id)
                }));
            }
        }
        read.retain(|input| input.name != target);
        if read.is_empty() && lost.is_empty() {
            return Ok(());
        }
        let reader = self.reader.clone();
        self.context
            .view_counts
            .set_domain(Domain::Lineage, move |base| {
                let mut lineage = Lineage::of(base)?.unwrap_or_default();
                for copies in lineage
                    .inputs
                    .iter_mut()
                    .filter_map(|input| input.copies.as_mut())
                {
                    copies.retain(|_, targets| targets.is_disjoint(&lost));
                }
                lineage.add_inputs(read.clone(), base)?;
                lineage.forget_dropped(|name| reader.identify(name).is_ok());
                DomainMetadata::of(DOMAIN, &lineage)
            });
        Ok(())
    }

    /// Records the lineage of a statement that replaces all rows of a table. `base` is the version that it edits, which
    /// is empty if the table gets a new definition.
    pub(crate) async fn replace_lineage(
        &self,
        target: &str,
        base: &Scan,
        mut lineage: Lineage,
    ) -> Result<()> {
        let exists = |name: &str| self.reader.identify(name).is_ok();
        let mut stored = Lineage::of(&base.snapshot)?;
        if stored.is_none() && base.snapshot.files.is_empty() && exists(target) {
            stored = Lineage::of(&self.reader.snapshot(target, None).await?)?;
        }
        let own_rows = lineage.inputs.iter().find(|input| input.name == target);
        let own_copies = own_rows.map(LineageInput::known_copies);
        lineage.inputs.retain(|input| input.name != target);
        let mut kept = Vec::new();
        if let Some(mut stored) = stored {
            let version = base.snapshot.version.0;
            let sources = stored.sources().into_iter();
            stored.former.extend(sources.map(|name| (name, version)));
            stored.forget_dropped(exists);
            lineage.former = stored.former;
            // Rows that a table takes from itself still come from its earlier inputs.
            if let Some(copies) = own_copies {
                kept = stored.inputs;
                for input in &mut kept {
                    input.map_copies(|id| copies.get(id).into_iter().flatten().cloned().collect());
                }
            }
        } else if lineage.inputs.is_empty() && lineage.refresh.is_none() {
            return Ok(());
        }
        kept.append(&mut lineage.inputs);
        lineage.inputs = kept;
        lineage.record(
            &self.context.view_counts,
            self.context.refresh_started.clone(),
        );
        Ok(())
    }

    /// Whether all data comes from the pinned versions, and none from files, variables or parameters.
    pub(crate) fn reads_only_tables(&self) -> bool {
        self.is_repeatable && self.context.parameters.is_empty()
    }

    /// The lineage of a table that stores the result of a plan.
    pub(crate) fn lineage(&self, plan: &LogicalPlan) -> Result<Lineage> {
        let columns = self.result_schema(plan)?;
        let names: Vec<_> = columns
            .fields()
            .iter()
            .map(|field| field.name().clone())
            .collect();
        self.lineage_as(plan, &names)
    }

    /// The same for a table that has these names for the plan's columns.
    pub(crate) fn lineage_as(&self, plan: &LogicalPlan, names: &[String]) -> Result<Lineage> {
        let columns = Vec::from_iter(names.iter().cloned().zip(exact_origins(plan)));
        let mut inputs = scanned_inputs(plan, &columns)?;
        // Time travel pins nothing, and a permanent view is pinned without being scanned.
        for (name, scan) in &self.pinned {
            match inputs.iter_mut().find(|input| input.name == *name) {
                Some(input) => input.version = scan.snapshot.version.0,
                None => inputs.push(traced_input(name, scan, &[], &[])?),
            }
        }
        for input in &mut inputs {
            input.is_fixed = !self.pinned.contains_key(&input.name);
        }
        inputs.sort_by(|first, second| first.name.cmp(&second.name));
        Ok(Lineage {
            inputs,
            has_other_inputs: !self.reads_only_tables() || self.has_varying_calls,
            ..Lineage::default()
        })
    }
}

/// The tables that a plan scans, as the inputs of a table with these columns.
pub(crate) fn scanned_inputs(
    plan: &LogicalPlan,
    columns: &[(String, Origins)],
) -> Result<Vec<LineageInput>> {
    let mut tables = BTreeMap::<String, (Scan, Vec<TableScan>)>::new();
    let visited = plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(relation) = node
            && let Some(TableRows { name, scan, .. }) = TableRows::of(relation)
        {
            let (_, relations) = tables.entry(name).or_insert((scan, Vec::new()));
            relations.push(relation.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    });
    visited.map_err(from_datafusion)?;
    let united = united_tables(plan)?.unwrap_or_default();
    let mut inputs = Vec::new();
    for (name, (scan, relations)) in &tables {
        let mut input = traced_input(name, scan, relations, columns)?;
        let mut shared = Vec::new();
        window_partitions(plan, name, &mut shared)?;
        // Two uses of one common table expression cannot be told apart.
        let is_reused = relations.iter().enumerate().any(|(position, relation)| {
            relations[..position]
                .iter()
                .any(|earlier| Arc::ptr_eq(&earlier.source, &relation.source))
        });
        if let Some(copies) = &mut input.copies {
            copies.retain(|id, _| !is_reused && shared.iter().all(|columns| columns.contains(id)));
        }
        if !united.contains(name) {
            input.joined = tables
                .keys()
                .filter(|other| *other != name)
                .cloned()
                .collect();
        }
        inputs.push(input);
    }
    Ok(inputs)
}

/// Adds the ids of a table's columns that partition each window whose function moves values between rows.
fn window_partitions(
    plan: &LogicalPlan,
    table: &str,
    found: &mut Vec<BTreeSet<String>>,
) -> Result<()> {
    for input in plan.inputs() {
        window_partitions(input, table, found)?;
    }
    let LogicalPlan::Window(window) = plan else {
        return Ok(());
    };
    let Some(rows) = TableRows::all_in(plan)?
        .into_iter()
        .find(|rows| rows.name == table)
    else {
        return Ok(());
    };
    let changes = column_changes(&rows.scan)?;
    let origins = exact_origins(&window.input);
    for value in &window.window_expr {
        if let Expr::WindowFunction(function) = value.clone().unalias()
            && function.params.args.iter().any(Expr::any_column_refs)
        {
            let partitions = function.params.partition_by.iter();
            let ids = partitions
                .filter_map(|column| column_position(column, window.input.schema()))
                .flat_map(|position| &origins[position])
                .filter(|(relation, _)| {
                    TableRows::of(relation).is_some_and(|rows| rows.name == table)
                })
                .map(|(_, column)| column_id(&changes, column));
            found.push(ids.collect());
        }
    }
    Ok(())
}

/// The tables in the branches of a plan's unions. None if it has no union.
pub(crate) fn united_tables(plan: &LogicalPlan) -> Result<Option<BTreeSet<String>>> {
    if matches!(plan, LogicalPlan::Union(_)) {
        let tables = TableRows::all_in(plan)?.into_iter();
        return Ok(Some(tables.map(|table| table.name).collect()));
    }
    let mut found = None::<BTreeSet<String>>;
    for input in plan.inputs() {
        if let Some(tables) = united_tables(input)? {
            found.get_or_insert_default().extend(tables);
        }
    }
    Ok(found)
}

/// A column counts as copied only if that holds for each relation of the table, such as both sides of a self-join.
fn traced_input(
    name: &str,
    scan: &Scan,
    relations: &[TableScan],
    columns: &[(String, Origins)],
) -> Result<LineageInput> {
    let copies_by_relation = |column: &str| -> Vec<Vec<String>> {
        let copies_in = |relation: &TableScan| -> Vec<String> {
            let is_source = |(from, name): &(TableScan, String)| {
                Arc::ptr_eq(&from.source, &relation.source) && name.eq_ignore_ascii_case(column)
            };
            let copies = columns
                .iter()
                .filter(|(_, origins)| origins.iter().any(is_source));
            copies.map(|(name, _)| name.clone()).collect()
        };
        relations.iter().map(copies_in).collect()
    };
    let mut input = LineageInput::whole(name, &scan.snapshot)?;
    input.map_copies(|column| match copies_by_relation(column) {
        copies if copies.iter().any(Vec::is_empty) => Vec::new(),
        copies => copies.concat(),
    });
    for key in key_columns(scan)? {
        let copies = BTreeSet::from_iter(copies_by_relation(&key).concat());
        if !copies.is_empty() {
            input.key_columns.insert(key, Vec::from_iter(copies));
        }
    }
    Ok(input)
}

/// A version of a table as an input without key columns.
pub(crate) fn input_of(name: &str, scan: &Scan) -> LineageInput {
    LineageInput {
        id: scan.snapshot.metadata.id.to_string(),
        name: name.to_owned(),
        version: scan.snapshot.version.0,
        ..LineageInput::default()
    }
}

/// The renames and drops of a table's columns, oldest first.
pub(crate) fn column_changes(scan: &Scan) -> Result<Vec<ColumnChange>> {
    let resolved: Option<ResolvedSpec> = scan.snapshot.domain(SPEC_DOMAIN)?;
    Ok(resolved
        .map(|resolved| resolved.column_changes)
        .unwrap_or_default())
}

/// A table's key, and its columns that carry the keys of its inputs.
pub(crate) fn key_columns(scan: &Scan) -> Result<BTreeSet<String>> {
    let resolved: Option<ResolvedSpec> = scan.snapshot.domain(SPEC_DOMAIN)?;
    let inputs = Lineage::of(&scan.snapshot)?.unwrap_or_default().inputs;
    let carried = inputs
        .into_iter()
        .flat_map(|input| input.key_columns.into_values().flatten());
    Ok(resolved
        .into_iter()
        .flat_map(|resolved| resolved.spec.keys)
        .chain(carried)
        .collect())
}

/// The position of the column that an expression only renames.
pub(crate) fn column_position(expression: &Expr, schema: &DFSchema) -> Option<usize> {
    match expression {
        Expr::Alias(alias) => column_position(&alias.expr, schema),
        Expr::Column(column) => schema.maybe_index_of_column(column),
        _ => None,
    }
}

/// The origins of each column of a plan. A computed column has none.
pub(crate) fn origins(plan: &LogicalPlan) -> Vec<Origins> {
    find_origins(plan, false)
}

/// Only the origins whose value a column has in every row of theirs. An outer join can leave one side NULL.
pub(crate) fn exact_origins(plan: &LogicalPlan) -> Vec<Origins> {
    find_origins(plan, true)
}

fn find_origins(plan: &LogicalPlan, is_exact: bool) -> Vec<Origins> {
    let origins = |input: &LogicalPlan| find_origins(input, is_exact);
    let selected = |expressions: &[Expr], input: &LogicalPlan| -> Vec<Origins> {
        let below = origins(input);
        let positions = expressions
            .iter()
            .map(|value| column_position(value, input.schema()));
        positions
            .map(|position| {
                position
                    .map(|position| below[position].clone())
                    .unwrap_or_default()
            })
            .collect()
    };
    let fields = plan.schema().fields();
    let mut found = match plan {
        LogicalPlan::TableScan(scan) => fields
            .iter()
            .map(|field| vec![(scan.clone(), field.name().clone())])
            .collect(),
        LogicalPlan::Projection(node) => selected(&node.expr, &node.input),
        LogicalPlan::Distinct(Distinct::On(node)) => selected(&node.select_expr, &node.input),
        LogicalPlan::Aggregate(node) => match node.group_expr.as_slice() {
            [Expr::GroupingSet(sets)] => selected(
                &Vec::from_iter(sets.distinct_expr().into_iter().cloned()),
                &node.input,
            ),
            groups => selected(groups, &node.input),
        },
        LogicalPlan::Unnest(node) => {
            let below = origins(&node.input);
            node.dependency_indices
                .iter()
                .map(|position| below[*position].clone())
                .collect()
        }
        LogicalPlan::Union(node) => {
            let mut all = vec![Origins::new(); fields.len()];
            for input in &node.inputs {
                all.iter_mut()
                    .zip(origins(input))
                    .for_each(|(all, more)| all.extend(more));
            }
            all
        }
        LogicalPlan::Join(join)
            if matches!(join.join_type, JoinType::RightSemi | JoinType::RightAnti) =>
        {
            origins(&join.right)
        }
        _ => plan.inputs().into_iter().flat_map(origins).collect(),
    };
    found.resize(fields.len(), Origins::new());
    // `orders.customer_id` carries the key of the customer that it is joined with.
    for (to, from) in equated_columns(plan) {
        if is_exact && is_padded(plan, to) {
            continue;
        }
        for (relation, column) in found[from].clone() {
            let is_same = |(known, name): &(TableScan, String)| {
                Arc::ptr_eq(&known.source, &relation.source) && *name == column
            };
            if !found[to].iter().any(is_same) {
                found[to].push((relation, column));
            }
        }
    }
    found
}

/// Whether an outer join sets a column to NULL in the rows without a partner.
fn is_padded(plan: &LogicalPlan, position: usize) -> bool {
    let LogicalPlan::Join(join) = plan else {
        return false;
    };
    let is_left = position < join.left.schema().fields().len();
    match join.join_type {
        JoinType::Left => !is_left,
        JoinType::Right => is_left,
        JoinType::Full => true,
        _ => false,
    }
}

/// The operands of the equalities that a condition requires, in both orders.
pub(crate) fn equalities(condition: &Expr) -> Vec<(&Expr, &Expr)> {
    let terms = split_conjunction(condition).into_iter();
    let pairs = terms.filter_map(|term| match term {
        Expr::BinaryExpr(term) if term.op == Operator::Eq => Some((&*term.left, &*term.right)),
        _ => None,
    });
    pairs
        .flat_map(|(left, right)| in_both_orders(left, right))
        .collect()
}

fn in_both_orders<'a>(left: &'a Expr, right: &'a Expr) -> [(&'a Expr, &'a Expr); 2] {
    let [left, right] = [left, right].map(|value| match value {
        Expr::Cast(cast) => &*cast.expr,
        _ => value,
    });
    [(left, right), (right, left)]
}

/// The pairs of columns that a join or a filter compares for equality, in both orders.
fn equated_columns(plan: &LogicalPlan) -> Vec<(usize, usize)> {
    let (pairs, condition) = match plan {
        LogicalPlan::Join(join) => (join.on.as_slice(), join.filter.as_ref()),
        LogicalPlan::Filter(filter) => (&[][..], Some(&filter.predicate)),
        _ => return Vec::new(),
    };
    let position = |value: &Expr| column_position(value, plan.schema());
    pairs
        .iter()
        .flat_map(|(left, right)| in_both_orders(left, right))
        .chain(condition.into_iter().flat_map(equalities))
        .filter_map(|(left, right)| position(left).zip(position(right)))
        .collect()
}
