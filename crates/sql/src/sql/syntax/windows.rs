//! Expands references to named windows, as in `OVER (w ORDER BY x)` and `WINDOW a AS (…), b AS (a ORDER BY x)`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, Function, NamedWindowDefinition, NamedWindowExpr, Query, Select, VisitorMut, WindowSpec, WindowType,
};

use super::Refused;
use crate::sql::walk::walk;

/// Replaces every reference to a named window in a SELECT with its complete specification.
pub(super) fn write_out(select: &mut Select) -> Result<(), Refused> {
    let mut windows = BTreeMap::new();
    for NamedWindowDefinition(name, window) in &select.named_window {
        let spec = match window {
            NamedWindowExpr::NamedWindow(of) => find(&windows, &of.value)?.clone(),
            NamedWindowExpr::WindowSpec(spec) => full(&windows, spec)?,
        };
        if windows.insert(name.value.clone(), spec).is_some() {
            return Err((format!("the window `{name}` is defined twice"), "rename one of them".to_owned()));
        }
    }
    let mut visit = WriteOut { windows, depth: 0 };
    let flow = match walk(&mut select.projection, &mut visit) {
        ControlFlow::Continue(()) => walk(&mut select.qualify, &mut visit),
        broken => broken,
    };
    match flow {
        ControlFlow::Continue(()) => Ok(()),
        ControlFlow::Break(refused) => Err(refused),
    }
}

type Windows = BTreeMap<String, WindowSpec>;

struct WriteOut {
    windows: Windows,
    /// The number of subqueries around the current expression. Subqueries have their own named windows.
    depth: usize,
}

impl VisitorMut for WriteOut {
    type Break = Refused;

    fn pre_visit_query(&mut self, _query: &mut Query) -> ControlFlow<Refused> {
        self.depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _query: &mut Query) -> ControlFlow<Refused> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Refused> {
        let Expr::Function(Function { over: Some(over), .. }) = expr else { return ControlFlow::Continue(()) };
        if self.depth > 0 {
            return ControlFlow::Continue(());
        }
        let spec = match over {
            WindowType::NamedWindow(name) => find(&self.windows, &name.value).cloned(),
            WindowType::WindowSpec(spec) => full(&self.windows, spec),
        };
        match spec {
            Ok(spec) => *over = WindowType::WindowSpec(spec),
            Err(refused) => return ControlFlow::Break(refused),
        }
        ControlFlow::Continue(())
    }
}

fn find<'w>(windows: &'w Windows, name: &str) -> Result<&'w WindowSpec, Refused> {
    windows.get(name).ok_or_else(|| {
        let known: Vec<_> = windows.keys().map(String::as_str).collect();
        (format!("the window `{name}` is not defined"), format!("known windows: {}", known.join(", ")))
    })
}

/// Returns `spec` merged with the named window that it extends, if any.
fn full(windows: &Windows, spec: &WindowSpec) -> Result<WindowSpec, Refused> {
    let Some(name) = &spec.window_name else { return Ok(spec.clone()) };
    let base = find(windows, &name.value)?;
    let twice = [
        (!spec.partition_by.is_empty(), "another PARTITION BY"),
        (!spec.order_by.is_empty() && !base.order_by.is_empty(), "another ORDER BY"),
        (base.window_frame.is_some(), "parentheses, because it has a frame"),
    ];
    if let Some((_, what)) = twice.iter().find(|(there, _)| *there) {
        let remedy = "write out the complete window, or refer to it without parentheses: OVER w";
        return Err((format!("the window `{name}` cannot be used with {what}"), remedy.to_owned()));
    }
    let mut spec = spec.clone();
    spec.window_name = None;
    spec.partition_by = base.partition_by.clone();
    if spec.order_by.is_empty() {
        spec.order_by = base.order_by.clone();
    }
    Ok(spec)
}
