//! Orders the definitions of a pipeline so that each runs after those that it reads. Pure.
//!
//! Any other statement, and the second definition of a name, stays in place, and nothing moves across it.

use std::collections::{HashMap, HashSet};

use crate::session::Namespace;
use crate::syntax::Fragment;
use crate::syntax::statement::{Flow, FlowKind, Inspection, Statement};

/// What a statement can wait for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Object {
    TemporaryView(String),
    /// The columns and properties of a table, or the query of a view.
    Definition(String),
    Rows(String),
}

#[derive(Debug, Default)]
struct Links {
    provides: Vec<Object>,
    needs: Vec<Object>,
}

impl Links {
    /// None for a statement that is not part of a pipeline's definition.
    fn of(statement: &Statement, namespace: &Namespace) -> Option<Self> {
        let mut links = Self::default();
        match statement {
            Statement::UseCatalog(_)
            | Statement::UseSchema(_)
            | Statement::CreateNamespace(_)
            | Statement::Set { .. }
            | Statement::Inspect(Inspection::Setting(_)) => {}
            Statement::CreateView { name, view } => {
                let name = name.to_ascii_lowercase();
                links.provides.push(Object::TemporaryView(name));
                links.read(&view.query, namespace);
            }
            Statement::CreatePermanentView { name, view }
            | Statement::CreateMaterializedView { name, view } => {
                let table = namespace.key(name);
                links.provides = vec![Object::Definition(table.clone()), Object::Rows(table)];
                links.read(&view.query, namespace);
            }
            Statement::CreateStreamingTable { name, flow, .. } => {
                links.provides.push(Object::Definition(namespace.key(name)));
                flow.iter().for_each(|flow| links.add(flow, namespace));
            }
            Statement::CreateFlow(flow) => links.add(flow, namespace),
            _ => return None,
        }
        links.needs.retain(|own| !links.provides.contains(own));
        Some(links)
    }

    fn add(&mut self, flow: &Flow, namespace: &Namespace) {
        let table = namespace.key(&flow.target);
        self.needs.push(Object::Definition(table.clone()));
        self.provides.push(Object::Rows(table));
        self.read(&flow.query, namespace);
        if let FlowKind::Snapshots {
            version: Some(query),
        } = &flow.kind
        {
            self.read(query, namespace);
        }
    }

    fn read(&mut self, query: &Fragment, namespace: &Namespace) {
        for name in query.tables() {
            self.needs.extend([
                Object::TemporaryView(Namespace::default().key(&name)),
                Object::Rows(namespace.key(&name)),
            ]);
        }
    }
}

/// The positions of the statements, in the order in which they run.
pub(super) fn order<'a>(
    statements: impl Iterator<Item = (&'a Statement, &'a Namespace)>,
) -> Vec<usize> {
    let (mut ordered, mut group, mut defined) = (Vec::new(), Vec::new(), HashSet::new());
    for (position, (statement, namespace)) in statements.enumerate() {
        let links = Links::of(statement, namespace).filter(|links| {
            let mut provided = links.provides.iter();
            provided.all(|own| matches!(own, Object::Rows(_)) || defined.insert(own.clone()))
        });
        if let Some(links) = links {
            group.push(links);
            continue;
        }
        ordered.extend(sorted(&std::mem::take(&mut group), ordered.len()));
        ordered.push(position);
        defined.retain(|own| matches!(own, Object::TemporaryView(_)));
    }
    ordered.extend(sorted(&group, ordered.len()));
    ordered
}

/// Depth first, so that only dependencies move. A cycle is left for the statements to report.
fn sorted(group: &[Links], first: usize) -> Vec<usize> {
    let mut providers = HashMap::<_, Vec<usize>>::new();
    for (position, links) in group.iter().enumerate() {
        for object in &links.provides {
            providers.entry(object).or_default().push(position);
        }
    }
    let (mut sorted, mut seen) = (Vec::new(), HashSet::new());
    let mut open: Vec<_> = (0..group.len()).rev().map(|own| (own, false)).collect();
    while let Some((position, is_ready)) = open.pop() {
        if is_ready {
            sorted.push(first + position);
        } else if seen.insert(position) {
            open.push((position, true));
            let needs = group[position].needs.iter();
            let needed = needs.filter_map(|own| providers.get(own)).flatten();
            open.extend(needed.rev().map(|own| (*own, false)));
        }
    }
    sorted
}
