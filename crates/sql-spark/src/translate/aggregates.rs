//! Translates aggregate calls. The common ones map to Sheaf's exact aggregates, with casts that give Spark's types.

use arrow::datatypes::DataType;
use sheaf_sql_functions::operators::arithmetic::ArithmeticOperation;
use sheaf_sql_functions::settings::SessionSettings;
use sheaf_sql_functions::values::types::{is_instant, type_name};
use sheaf_sql_spec::error::{SqlResult, reject, unsupported};
use sheaf_sql_syntax::spark::ast::{Call, ExprKind, Literal, Select};
use sheaf_sql_syntax::spark::is_listed;

use super::Translator;
use super::arguments::{check_plain, to_plain_literal, wrong_argument_count};
use super::conditionals::{only_if, test_null};
use super::predicates::connect;
use super::row_identity::FIRST_AND_LAST;
use super::scope::{Scope, print_order};
use super::session_calls::cast_arguments;
use super::value::{Form, Value, check_comparable, join_sql};

const COLLECTING: &str = "array_agg collect_list listagg string_agg";
const UNIVARIATE: &str = "std stddev stddev_pop stddev_samp var_pop var_samp variance";
const BIVARIATE: &str =
    "corr covar_pop covar_samp regr_avgx regr_avgy regr_count regr_intercept regr_r2 regr_slope regr_sxx regr_sxy regr_syy";
/// The aggregates that have no `spark_` function of their own.
pub(super) const EXPANDED: [&str; 3] = [
    "any avg bit_and bit_or bit_xor bool_and bool_or count every grouping grouping_id max mean min some sum try_avg try_sum",
    UNIVARIATE,
    BIVARIATE,
];

fn is_expanded(name: &str) -> bool {
    EXPANDED.iter().any(|list| is_listed(list, name))
}

/// The clauses of an aggregate call.
struct Clauses {
    is_distinct: bool,
    /// ORDER BY, which follows the arguments.
    order: String,
    /// FILTER and OVER.
    suffix: String,
}

impl Clauses {
    fn apply(&self, function: &str, args: &[Value], data_type: DataType) -> Value {
        let quantifier = if self.is_distinct { "DISTINCT " } else { "" };
        Value::new(format!("{function}({quantifier}{}{}){}", join_sql(args), self.order, self.suffix), data_type)
    }
}

impl Translator<'_> {
    pub(super) fn is_aggregate(&self, name: &str) -> bool {
        !self.catalog.is_user_function(name)
            && (is_expanded(name)
                || is_listed(FIRST_AND_LAST, name)
                || self.catalog.session().aggregate_functions().contains_key(&format!("spark_{name}")))
    }

    /// Returns whether a SELECT combines its input rows into groups.
    pub(super) fn is_aggregation(&self, select: &Select) -> bool {
        let mut exprs = select.items.iter().flat_map(|item| item.expr.descendants());
        !select.group_by.is_empty()
            || select.having.is_some()
            || exprs
                .any(|expr| matches!(&expr.kind, ExprKind::Call(call) if call.window.is_none() && self.is_aggregate(&call.name)))
    }

    /// Counts a call that collects rows into a list, or that makes the order of such a list irrelevant.
    pub(super) fn count_collected_lists(&mut self, call: &Call) {
        let collects = |call: &Call| {
            is_listed("array_agg collect_list", &call.name)
                && call.window.is_none()
                && !call.is_distinct
                && call.within_group.is_empty()
        };
        let ignores_order =
            is_listed("array_contains array_max array_min array_size array_sort cardinality size sort_array", &call.name)
                && matches!(call.args.first().map(|arg| &arg.kind), Some(ExprKind::Call(inner)) if collects(inner));
        self.order_dependent_lists += isize::from(collects(call)) - isize::from(ignores_order);
    }

    pub(super) fn aggregate(&mut self, call: &Call, scope: Scope<'_>) -> SqlResult<Value> {
        let (name, is_grouped) = (call.name.as_str(), call.window.is_none());
        self.usage.has_aggregate |= is_grouped;
        let float_keys = if is_grouped && !name.starts_with("grouping") { &[][..] } else { scope.float_keys };
        let inner = Scope { prefers_aliases: scope.prefers_aliases && !is_grouped, float_keys, pivot_filter: None, ..scope };
        if name.starts_with("grouping") {
            return self.grouping(call, inner);
        }
        if call.ignores_nulls && name != "any_value" && !is_listed(FIRST_AND_LAST, name) {
            return unsupported(&format!("{name} with IGNORE NULLS"), "remove it; the function skips nulls");
        }
        if is_grouped && scope.has_sorted_input && call.within_group.is_empty() && is_listed(COLLECTING, name) {
            return reject(
                format!("{name} does not keep the order of a subquery or view"),
                "remove its ORDER BY; for a list of x in the order of t, write collect_list(x ORDER BY t) or sort_array(collect_list(struct(t, x))).x",
            );
        }
        let counts_rows = name == "count"
            && !call.is_distinct
            && matches!(&call.args[..], [only] if matches!(&only.kind, ExprKind::Star { target, except } if target.is_empty() && except.is_empty()));
        let mut filters: Vec<Value> = scope.pivot_filter.map(|sql| Value::boolean(sql.to_owned())).into_iter().collect();
        filters.extend(call.filter.as_ref().map(|filter| self.condition(filter, inner, "FILTER")).transpose()?);
        let mut args =
            if counts_rows { vec![Value::number(1, &DataType::Int64)] } else { self.filtered_arguments(call, &filters, inner)? };
        if is_listed(FIRST_AND_LAST, name) && take_ignore_nulls(call, &mut args)? {
            filters.push(test_null(&args[0], /* is_negated */ true));
        }
        let mut suffix =
            if filters.is_empty() { String::new() } else { format!(" FILTER (WHERE {})", connect("AND", &filters).sql) };
        if let Some(window) = &call.window {
            suffix += &self.over(&call.name, window, scope)?;
        }
        let clauses = Clauses { is_distinct: call.is_distinct, order: self.within_group(call, &mut args, inner)?, suffix };
        if is_expanded(name) || is_listed(FIRST_AND_LAST, name) {
            return expand(name, args, &clauses, &self.settings);
        }
        if name.contains("percentile") || name.starts_with("approx_") {
            for arg in args.iter_mut().skip(1) {
                *arg = to_plain_literal(arg.clone());
            }
        }
        let function = format!("spark_{name}");
        let data_type = self.typed_call(&function, &args)?.data_type;
        Ok(clauses.apply(&function, &cast_arguments(name, args, &self.settings)?, data_type))
    }

    /// Translates the arguments. One that may fail is evaluated only for the rows that pass the filters.
    fn filtered_arguments(&mut self, call: &Call, filters: &[Value], scope: Scope<'_>) -> SqlResult<Vec<Value>> {
        if filters.is_empty() || call.args.iter().any(|arg| matches!(arg.kind, ExprKind::Star { .. })) {
            return self.exprs(&call.args, scope);
        }
        let mut args = Vec::new();
        for arg in &call.args {
            let (mut value, usage) = self.tracked_expr(arg, scope)?;
            if usage.may_fail && !usage.columns.is_empty() {
                value = only_if(connect("AND", filters), value)?;
                self.charge(value.sql.len())?;
            }
            args.push(value);
        }
        Ok(args)
    }

    /// Turns WITHIN GROUP into arguments, or returns it as the ORDER BY clause of the call.
    fn within_group(&mut self, call: &Call, args: &mut Vec<Value>, scope: Scope<'_>) -> SqlResult<String> {
        let flag = |truth: bool| Value::literal(Literal::Boolean(truth));
        match (call.name.as_str(), &call.within_group[..], args.len()) {
            (name, [], _) if is_listed(FIRST_AND_LAST, name) => return self.implicit_order(name, scope),
            (name, [], _)
                if is_listed(COLLECTING, name) && call.window.is_none() && !call.is_distinct && !scope.order.is_empty() =>
            {
                self.order_dependent_lists -= isize::from(is_listed("array_agg collect_list", name));
                return Ok(format!(" ORDER BY {}", print_order(scope.order)?));
            }
            (_, [], _) => {}
            ("percentile_cont" | "percentile_disc", [key], 1) => {
                *args = vec![self.expr(&key.expr, scope)?, args[0].clone(), flag(key.is_descending)]
            }
            (name, keys, _) if call.window.is_none() && (is_listed(COLLECTING, name) || is_listed(FIRST_AND_LAST, name)) => {
                return Ok(format!(" ORDER BY {}", self.sort_keys(keys, scope)?));
            }
            (name, ..) => return unsupported(&format!("this use of WITHIN GROUP with {name}"), "pass the value as an argument"),
        }
        Ok(String::new())
    }

    fn grouping(&mut self, call: &Call, scope: Scope<'_>) -> SqlResult<Value> {
        check_plain(call)?;
        let Some(select) = scope.select.filter(|select| select.grouping_sets.is_some()) else {
            return reject(format!("{} needs grouping sets", call.name), "add ROLLUP, CUBE or GROUPING SETS");
        };
        let is_id = call.name == "grouping_id";
        if !is_id && call.args.len() != 1 {
            return wrong_argument_count(&call.name, call.args.len());
        }
        let mut keys = Vec::<Value>::new();
        for key in
            self.exprs(if call.args.is_empty() { &select.group_by } else { &call.args }, Scope { select: None, ..scope })?
        {
            let key = key
                .as_integer()
                .and_then(|position| scope.aliases.get(usize::try_from(position).ok()?.checked_sub(1)?))
                .map_or(key, |item| item.value.clone());
            if keys.iter().all(|other| other.sql != key.sql) {
                keys.push(key);
            }
        }
        Ok(Value::call("grouping", &keys, DataType::Int32).native_cast(if is_id { &DataType::Int64 } else { &DataType::Int8 }))
    }
}

/// Removes the optional second argument of `first` or `last`, and returns whether the call skips nulls.
fn take_ignore_nulls(call: &Call, args: &mut Vec<Value>) -> SqlResult<bool> {
    let flag = match args.as_slice() {
        [_] => false,
        [_, Value { form: Form::Literal(Literal::Boolean(flag)), .. }] => *flag,
        _ => {
            return reject(format!("the arguments of {} are not valid", call.name), "pass a value, and optionally true or false");
        }
    };
    args.truncate(1);
    Ok(flag || call.ignores_nulls)
}

fn expand(name: &str, mut args: Vec<Value>, clauses: &Clauses, settings: &SessionSettings) -> SqlResult<Value> {
    if name == "count" && args.len() > 1 {
        // A row counts if none of its values is null.
        let tests: Vec<Value> = args.iter().map(|arg| test_null(arg, /* is_negated */ true)).collect();
        let row = Value::named_struct(args.into_iter().enumerate().map(|(index, arg)| (format!("col{index}"), arg)).collect());
        args = vec![only_if(connect("AND", &tests), row)?];
    }
    if args.len() != 1 + usize::from(is_listed(BIVARIATE, name)) {
        return wrong_argument_count(name, args.len());
    }
    if clauses.is_distinct && name != "count" {
        args = args.into_iter().map(Value::normalize_float).collect();
    }
    let (value, data_type) = (args[0].clone(), args[0].data_type.clone());
    Ok(match name {
        "count" => clauses.apply(
            name,
            &[if clauses.is_distinct { value.into_sort_key()? } else { to_plain_literal(value) }],
            DataType::Int64,
        ),
        "min" | "max" if data_type.is_nested() => {
            check_comparable(&data_type)?;
            clauses.apply(&format!("spark_{name}_by"), &[value.clone(), value], data_type)
        }
        "min" | "max" => clauses.apply(name, &[value.normalize_nan()], data_type),
        "first" | "first_value" => clauses.apply("first_value", &args, data_type),
        "last" | "last_value" => clauses.apply("last_value", &args, data_type),
        "every" | "bool_and" => clauses.apply("bool_and", &[value.into_boolean(name)?], DataType::Boolean),
        "any" | "some" | "bool_or" => clauses.apply("bool_or", &[value.into_boolean(name)?], DataType::Boolean),
        "bit_and" | "bit_or" | "bit_xor" if data_type.is_integer() => clauses.apply(name, &args, data_type),
        "bit_and" | "bit_or" | "bit_xor" => {
            return reject(format!("{name} needs an integer, but got {}", type_name(&data_type)), "cast the value to BIGINT");
        }
        "try_sum" if data_type.is_integer() => {
            sum(value.coerce(&DataType::Decimal128(20, 0)), clauses).spark_cast(&DataType::Int64, /* is_try */ true)
        }
        "sum" | "avg" | "mean" if settings.is_legacy && is_instant(&data_type) => {
            return expand(name, vec![value.coerce_in(&DataType::Float64, settings)], clauses, settings);
        }
        // The default dialect rejects an overflow.
        "sum" if settings.is_legacy && data_type == DataType::Int64 => {
            sum(value.coerce(&DataType::Decimal128(20, 0)), clauses).coerce_in(&data_type, settings)
        }
        "try_sum" | "try_avg" if matches!(data_type, DataType::Decimal128(29.., _)) => {
            return unsupported(&format!("{name} of a decimal with more than 28 digits"), "use sum or avg");
        }
        "sum" | "try_sum" => sum(value.into_number(name, settings)?, clauses),
        "avg" | "mean" | "try_avg" => average(value.into_number(name, settings)?, clauses),
        "regr_avgx" | "regr_avgy" => {
            let averaged = usize::from(name == "regr_avgx");
            average(
                only_if(
                    test_null(&args[1 - averaged], /* is_negated */ true),
                    args[averaged].clone().into_number(name, settings)?,
                )?,
                clauses,
            )
        }
        _ => {
            let args = args
                .into_iter()
                .map(|arg| Ok(arg.into_number(name, settings)?.coerce(&DataType::Float64)))
                .collect::<SqlResult<Vec<_>>>()?;
            match name {
                "regr_count" => clauses.apply(name, &args, DataType::UInt64).native_cast(&DataType::Int64),
                "corr" | "regr_intercept" | "regr_r2" | "regr_slope" => translate_line_statistic(name, &args, clauses),
                "std" => clauses.apply("stddev", &args, DataType::Float64),
                "variance" => clauses.apply("var_samp", &args, DataType::Float64),
                _ => clauses.apply(name, &args, DataType::Float64),
            }
        }
    })
}

/// Translates a statistic of the regression line. The dialects differ on constant columns and on non-finite values.
fn translate_line_statistic(name: &str, args: &[Value], clauses: &Clauses) -> Value {
    let [value, r2, sxx, syy] =
        [name, "regr_r2", "regr_sxx", "regr_syy"].map(|part| clauses.apply(part, args, DataType::Float64).sql);
    let branches = match name {
        // The default dialect's R² is null and NaN in the same cases as Spark's correlation.
        "corr" => format!("WHEN {r2} IS NULL OR isnan({r2}) THEN {r2}"),
        // A horizontal line fits a constant perfectly.
        "regr_r2" => format!("WHEN {syy} = 0 AND {sxx} <> 0 THEN CAST(1 AS DOUBLE) WHEN isnan({sxx}) THEN {sxx}"),
        // A non-finite x gives NaN even in a single row.
        _ => format!("WHEN isnan({sxx}) THEN {sxx}"),
    };
    Value::new(format!("CASE {branches} ELSE {value} END"), DataType::Float64)
}

fn sum(value: Value, clauses: &Clauses) -> Value {
    match value.data_type {
        DataType::Decimal128(precision, scale) => {
            let data_type = DataType::Decimal128((precision + 10).min(38), scale);
            let total = clauses.apply("sum", &[value], data_type.clone());
            if precision > 28 { Value::call("spark_op_checked_sum", &[total], data_type) } else { total }
        }
        DataType::Float32 | DataType::Float64 => clauses.apply("sum", &[value.coerce(&DataType::Float64)], DataType::Float64),
        _ => clauses.apply("sum", &[value.coerce(&DataType::Int64)], DataType::Int64),
    }
}

fn average(value: Value, clauses: &Clauses) -> Value {
    let DataType::Decimal128(precision, scale) = value.data_type else {
        return clauses.apply("avg", &[value.coerce(&DataType::Float64)], DataType::Float64);
    };
    // The default dialect truncates the mean of decimals, whereas Spark rounds it.
    let count = clauses.apply("count", std::slice::from_ref(&value), DataType::Int64).into_decimal();
    let scale = (scale + 4).min(38);
    let mean = Value::call(
        &ArithmeticOperation::Mean.function_name(/* is_try */ false),
        &[sum(value, clauses), count],
        DataType::Decimal128(38, scale),
    );
    mean.native_cast(&DataType::Decimal128((precision + 4).min(38), scale))
}
