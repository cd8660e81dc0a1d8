//! Translates the functions of the type VARIANT. Only the translator knows this type; the translation holds JSON text.

use arrow::datatypes::DataType;
use sheaf_sql_functions::values::types::{VARIANT, contains_type, is_instant, parse_type, type_name};
use sheaf_sql_spec::error::{SqlResult, reject};
use sheaf_sql_syntax::spark::ast::{Call, Expr, Literal};
use sheaf_sql_syntax::spark::types::type_ddl;

use super::Translator;
use super::arguments::wrong_argument_count;
use super::scope::Scope;
use super::value::Value;

/// The parser turns the operator `:` into a call.
pub(super) const VARIANT_FUNCTIONS: &str = ": parse_json try_parse_json try_variant_get variant_get";

impl Translator<'_> {
    /// Translates an expression that may be a VARIANT.
    pub(super) fn variant_operand(&mut self, expr: &Expr, scope: Scope<'_>) -> SqlResult<Value> {
        self.expr(expr, Scope { allows_variant: true, ..scope })
    }

    pub(super) fn variant_call(&mut self, call: &Call, scope: Scope<'_>) -> SqlResult<Value> {
        let name = call.name.as_str();
        let is_try = name.starts_with("try_");
        if name.ends_with("parse_json") {
            let [text] = &call.args[..] else { return wrong_argument_count(name, call.args.len()) };
            self.usage.may_fail |= !is_try;
            let args = [self.expr(text, scope)?, Value::literal(Literal::Boolean(is_try))];
            return Ok(Value { data_type: VARIANT, ..self.typed_call("spark_op_parse_json", &args)? });
        }
        let ([variant, path] | [variant, path, _]) = &call.args[..] else { return wrong_argument_count(name, call.args.len()) };
        let variant = self.variant_operand(variant, scope)?;
        if variant.data_type != VARIANT {
            return reject(
                format!("`{name}` needs a VARIANT, but got {}", type_name(&variant.data_type)),
                "for JSON text, write parse_json(text):field::string or get_json_object(text, '$.field')",
            );
        }
        let part = Value::call("spark_op_variant_get", &[variant, self.expr(path, scope)?], VARIANT);
        let Some(target) = call.args.get(2).filter(|_| name != ":") else { return Ok(part) };
        let target = self.expr(target, scope)?;
        match target.as_string().and_then(|text| parse_type(text).ok()) {
            Some(target) => self.cast_variant(part, &target, is_try),
            None => reject(format!("the type of {name} must be a literal without VARIANT"), "write one such as 'int'"),
        }
    }

    pub(super) fn cast_variant(&mut self, variant: Value, target: &DataType, is_try: bool) -> SqlResult<Value> {
        if !self.settings.zone.is_utc() && contains_type(target, is_instant) {
            return reject("a VARIANT can be cast to TIMESTAMP only in a UTC session", "cast it to STRING first");
        }
        self.usage.may_fail |= !is_try;
        let text = Value::new(variant.sql, DataType::Utf8);
        self.typed_call(
            "spark_op_variant_cast",
            &[text, Value::string(&type_ddl(target)), Value::literal(Literal::Boolean(is_try))],
        )
    }
}
