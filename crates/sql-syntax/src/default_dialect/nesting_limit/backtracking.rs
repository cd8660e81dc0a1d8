//! Detects SQL that would make the parser backtrack for exponential time.
//!
//! sqlparser 0.62 first reads a keyword such as `CAST`, `NOT` or `INTERVAL` as the start of its own syntax. If that
//! fails, it reads the same tokens again as a function call or a name. A syntax error inside n such keywords is
//! therefore reached 2ⁿ times (not reported upstream). To detect this, the SQL is parsed once in advance with a dialect
//! that counts the expressions it starts and stops when a budget is exhausted.

use std::any::TypeId;
use std::cell::Cell;

use sqlparser::ast::Expr;
use sqlparser::dialect::{Dialect, GenericDialect};
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Token, TokenWithSpan};

use super::MAX_SQL_DEPTH;

/// The number of expressions that the parser may start, whatever the length of the SQL.
const BASE_BUDGET: usize = 20_000;
/// The additional budget for each token. Without backtracking, the parser starts at most one expression per token.
const BUDGET_PER_TOKEN: usize = 10;

/// Returns whether parsing the tokens, as statements or as one expression, exceeds the budget.
pub(super) fn is_excessive(tokens: &[Token]) -> bool {
    let dialect = CountingDialect { remaining: Cell::new(BASE_BUDGET + BUDGET_PER_TOKEN * tokens.len()) };
    let tokens = crate::default_dialect::lambda_syntax::rewrite_tokens(tokens.iter().cloned().map(TokenWithSpan::wrap).collect());
    let parser = || Parser::new(&dialect).with_recursion_limit(MAX_SQL_DEPTH).with_tokens_with_locations(tokens.clone());
    // Syntax errors are ignored here; the real parse reports them.
    if parser().parse_statements().is_err() {
        drop(parser().parse_expr());
    }
    dialect.remaining.get() == 0
}

/// [`GenericDialect`] with a budget.
#[derive(Debug)]
struct CountingDialect {
    remaining: Cell<usize>,
}

/// Implements the flags that [`GenericDialect`] overrides.
macro_rules! generic_flags {
    ($($flag:ident)*) => {
        $(fn $flag(&self) -> bool {
            GenericDialect.$flag()
        })*
    };
}

impl Dialect for CountingDialect {
    fn parse_prefix(&self, _: &mut Parser<'_>) -> Option<Result<Expr, ParserError>> {
        self.remaining.set(self.remaining.get().saturating_sub(1));
        (self.remaining.get() == 0).then_some(Err(ParserError::RecursionLimitExceeded))
    }

    fn dialect(&self) -> TypeId {
        TypeId::of::<GenericDialect>()
    }

    fn is_delimited_identifier_start(&self, character: char) -> bool {
        GenericDialect.is_delimited_identifier_start(character)
    }

    fn is_identifier_start(&self, character: char) -> bool {
        GenericDialect.is_identifier_start(character)
    }

    fn is_identifier_part(&self, character: char) -> bool {
        GenericDialect.is_identifier_part(character)
    }

    generic_flags! {
        supports_unicode_string_literal supports_partition_by_after_order_by supports_array_join_syntax
        supports_group_by_expr supports_group_by_with_modifier supports_left_associative_joins_without_parens
        supports_connect_by supports_match_recognize supports_pipe_operator supports_start_transaction_modifier
        supports_window_function_null_treatment_arg supports_dictionary_syntax
        supports_window_clause_named_window_reference supports_parenthesized_set_variables
        supports_select_wildcard_except support_map_literal_syntax allow_extract_custom allow_extract_single_quotes
        supports_extract_comma_syntax supports_create_view_comment_syntax supports_parens_around_table_factor
        supports_values_as_table_factor supports_create_index_with_clause supports_explain_with_utility_options
        supports_limit_comma supports_update_order_by supports_from_first_select supports_projection_trailing_commas
        supports_asc_desc_in_column_definition supports_try_convert supports_bitwise_shift_operators supports_comment_on
        supports_load_extension supports_named_fn_args_with_assignment_operator supports_struct_literal
        supports_empty_projections supports_nested_comments supports_multiline_comment_hints supports_user_host_grantee
        supports_string_escape_constant supports_array_typedef_with_brackets supports_match_against supports_set_names
        supports_comma_separated_set_assignments supports_filter_during_aggregation supports_select_wildcard_exclude
        supports_data_type_signed_suffix supports_interval_options supports_quote_delimited_string
        supports_select_wildcard_replace supports_select_wildcard_ilike supports_select_wildcard_rename
        supports_optimize_table supports_install supports_detach supports_prewhere supports_with_fill supports_limit_by
        supports_interpolate supports_settings supports_select_format supports_comment_optimizer_hint
        supports_constraint_keyword_without_name supports_key_column_option supports_comma_separated_trim
        supports_cte_without_as supports_select_item_multi_column_alias supports_xml_expressions
    }
}
