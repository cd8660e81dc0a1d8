//! sqlparser's generic dialect with Sheaf's extensions: model calls, time travel, and a limit on backtracking.
//!
//! sqlparser's tree has no place for the extensions. Each one therefore leaves a stand-in there, and stores its own node under
//! the position of the stand-in's token, where [`lowering`](super::lowering) finds it.
//!
//! sqlparser 0.63 first reads `position(` as the start of `POSITION(a IN b)`. If that fails, it reads the same tokens again as
//! a function call. The argument of n nested calls is therefore read 2ⁿ times (not reported upstream). The dialect counts the
//! expressions that it starts, and stops when a budget is exhausted.

use std::any::TypeId;
use std::cell::Cell;
use std::rc::Rc;

use sheaf_sql_spec::error::{SqlError, SqlResult, reject};
use sheaf_sql_spec::sql_models::ModelOutput;
use sheaf_table_spec::SqlDialect;
use sqlparser::ast::{Expr, FunctionArg, FunctionArgExpr, FunctionArgOperator, FunctionArguments, Ident, ObjectName, VisitMut};
use sqlparser::dialect::{Dialect, GenericDialect, Precedence};
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser as SqlParser, ParserError};
use sqlparser::tokenizer::Token;

use super::lowering::{lower, lower_cte};
use super::syntax_nodes::function_call;
use super::tokens::{ParsedText, Purpose, convert_error};
use crate::parser::{DialectRule, Grammar, MAX_SQL_DEPTH, Parser, TokenKind, with_stack};
use crate::tree::{NodeKind, SyntaxNode};

/// The number of expressions that the parser may start, whatever the length of the SQL.
const BASE_BUDGET: usize = 20_000;
/// The additional budget for each token. Without backtracking, the parser starts at most one expression per token.
const BUDGET_PER_TOKEN: usize = 10;

/// Runs a rule of the default dialect at the start of `sql`.
pub(crate) fn run<T>(
    sql: &str,
    purpose: Purpose,
    rule: impl FnOnce(&mut Parser<'_, DefaultGrammar<'_, '_>>) -> SqlResult<T>,
) -> SqlResult<T> {
    let (text, tokens) = ParsedText::tokenize(sql, purpose)?;
    let budget = purpose.scale() * (BASE_BUDGET + BUDGET_PER_TOKEN * tokens.len());
    let dialect = ExtendedDialect { text, budget: Cell::new(budget) };
    // sqlparser needs one more level to try the innermost operand as the name of a type.
    let mut inner = SqlParser::new(&dialect).with_recursion_limit(MAX_SQL_DEPTH + 1).with_tokens_with_locations(tokens);
    let result = with_stack(|| rule(&mut dialect.open(&mut inner)));

    if dialect.budget.get() == 0 {
        return reject(
            "the SQL cannot be parsed: it has a syntax error inside deeply nested expressions",
            "check the innermost calls, such as POSITION and CAST, or move the inner parts into a WITH clause",
        );
    }
    // A comment in the style of YAML is a likely cause of a syntax error.
    result.map_err(|mut error| {
        if error.hint.is_none() && sql.contains('#') {
            error.hint = Some("a comment in SQL begins with `--`, not with `#`".to_owned());
        }
        error
    })
}

/// The rules of the default dialect, which sqlparser applies.
pub(crate) struct DefaultGrammar<'p, 'd> {
    pub(super) text: &'p ParsedText,
    inner: &'p mut SqlParser<'d>,
}

impl<'d> Parser<'_, DefaultGrammar<'_, 'd>> {
    /// Applies a rule of sqlparser at the current position, and continues after it.
    pub(super) fn delegate<T>(&mut self, rule: impl FnOnce(&mut SqlParser<'d>) -> Result<T, ParserError>) -> SqlResult<T> {
        let DefaultGrammar { text, inner } = &mut self.grammar;
        text.seek(inner, self.position);
        let result = rule(inner);
        self.position = text.find_position(inner);
        result.map_err(convert_error)
    }

    /// Fails unless the statement or the expression ends here.
    pub(super) fn check_end(&mut self, expected: &str) -> SqlResult<()> {
        if self.is_end_at(0) {
            return Ok(());
        }
        self.delegate(|inner| inner.expected_ref(expected, inner.peek_token_ref()))
    }

    /// Applies a rule of sqlparser, and adds its result to the tree as a node of some kind.
    fn delegate_node<T: VisitMut>(
        &mut self,
        kind: NodeKind,
        rule: impl FnOnce(&mut SqlParser<'d>) -> Result<T, ParserError>,
    ) -> SqlResult<()> {
        let start = self.offset();
        let mut parsed = self.delegate(rule)?;
        let nodes = lower(self.grammar.text, &mut parsed);
        self.push_node(start, kind, nodes);
        Ok(())
    }

    /// Adds the nodes of the tokens since the byte offset `start`, with a parent of some kind unless they have one.
    fn push_node(&mut self, start: usize, kind: NodeKind, mut children: Vec<SyntaxNode>) {
        let span = start..self.end_offset().max(start);
        let is_complete = children.len() == 1 && children[0].kind == kind;
        self.nodes.push(match is_complete {
            true => SyntaxNode { span, ..children.remove(0) },
            false => SyntaxNode { kind, names: Vec::new(), span, children },
        });
    }

    /// Gives spans to the select items and the values of a query, and of its operands in parentheses, by parsing them again.
    fn locate_lists(&mut self, query: &mut SyntaxNode) -> SqlResult<()> {
        for operand in &mut query.children {
            if operand.kind == NodeKind::Query {
                self.locate_lists(operand)?;
            } else if operand.kind == NodeKind::Select && operand.name() == "values" {
                for row in operand.children.iter_mut().flat_map(|values| &mut values.children) {
                    self.move_behind(row);
                    self.locate_items(row.children.iter_mut(), |inner| inner.parse_expr().map(drop))?;
                }
            } else if operand.kind == NodeKind::Select && !operand.span.is_empty() {
                self.move_behind(operand);
                self.delegate(SqlParser::parse_all_or_distinct)?;
                let items = operand.children.iter_mut().filter(|child| child.kind == NodeKind::Item);
                self.locate_items(items, |inner| inner.parse_select_item().map(drop))?;
            }
        }
        Ok(())
    }

    /// Continues after the first token of a node.
    fn move_behind(&mut self, node: &SyntaxNode) {
        self.position = self.tokens.partition_point(|token| token.span.start <= node.span.start).min(self.tokens.len() - 1);
    }

    fn locate_items<'n>(
        &mut self,
        items: impl Iterator<Item = &'n mut SyntaxNode>,
        rule: fn(&mut SqlParser<'d>) -> Result<(), ParserError>,
    ) -> SqlResult<()> {
        for item in items {
            let start = self.offset();
            self.delegate(rule)?;
            item.span = start..self.end_offset().max(start);
            self.eat(",");
        }
        Ok(())
    }

    /// Parses `predict('model', …)`. It becomes an ordinary call, because a job's own function can have that name.
    fn model_call(&mut self) -> SqlResult<Expr> {
        let first = self.position;
        let name = self.delegate(SqlParser::parse_identifier)?;
        let arguments = self.marked(NodeKind::Arguments, |parser| {
            parser.expect("(")?;
            parser.list_until(")", Self::model_input)
        })?;
        self.mark(first, NodeKind::Call, &[name.value.to_lowercase()]);

        let mut call = function_call("", Vec::new());
        if let Expr::Function(function) = &mut call
            && let FunctionArguments::List(list) = &mut function.args
        {
            function.name = ObjectName::from(name);
            list.args = arguments;
        }
        Ok(call)
    }

    /// Parses an argument of sqlparser's, or `value AS name`.
    fn model_input(&mut self) -> SqlResult<FunctionArg> {
        let first = self.position;
        // sqlparser takes a column such as `user` for a function.
        let last_part = (0..).step_by(2).find(|ahead| !self.is_any_at(ahead + 1, ".")).unwrap_or_default();
        let is_column = self.is_name_at(last_part) && self.is_any_at(last_part + 1, ", )");

        let (mut name, mut value) = match self.delegate(SqlParser::parse_function_args)? {
            FunctionArg::Named { name, arg, .. } => (Some(name), arg),
            FunctionArg::Unnamed(arg) | FunctionArg::ExprNamed { arg, .. } => (None, arg),
        };
        let start = self.tokens[first + if name.is_some() { 2 } else { 0 }].span.start;
        let content = match (&value, &self.tokens[first + last_part].kind) {
            (FunctionArgExpr::Expr(_), TokenKind::Word(column) | TokenKind::Quoted(column)) if is_column => {
                vec![SyntaxNode::leaf(NodeKind::Name, vec![column.clone()], start..self.end_offset().max(start))]
            }
            (FunctionArgExpr::Expr(_), _) => lower(self.grammar.text, &mut value),
            _ => vec![SyntaxNode::leaf(NodeKind::Star, Vec::new(), 0..0)],
        };
        self.push_node(start, NodeKind::Expression, content);

        if name.is_none() && self.eat("as") {
            name = Some(Ident::new(self.identifier()?));
        }
        let Some(name) = name else { return Ok(FunctionArg::Unnamed(value)) };
        self.mark(first, NodeKind::NamedArgument, std::slice::from_ref(&name.value));
        Ok(FunctionArg::Named { name, arg: value, operator: FunctionArgOperator::RightArrow })
    }

    /// Parses a time travel clause, and the alias that follows it.
    fn versioned_alias(&mut self) -> SqlResult<()> {
        let first = self.position;
        self.table_version()?;
        // A second clause is no alias. Reading it as one would recurse without a limit.
        if !self.is_at_table_version() {
            let name_position = self.position + usize::from(self.is_at("as"));
            if let Some(alias) = self.delegate(SqlParser::maybe_parse_table_alias)? {
                let span = self.tokens[name_position].span.clone();
                self.nodes.push(SyntaxNode::leaf(NodeKind::Alias, vec![alias.name.value], span));
            }
        }
        self.mark(first, NodeKind::Table, &[]);
        Ok(())
    }

    /// Stores the node of an extension for the stand-in at the position `key`, and hands the position back to sqlparser.
    fn finish_extension(&mut self, key: usize) {
        let DefaultGrammar { text, inner } = &mut self.grammar;
        text.extensions.borrow_mut().extend(self.nodes.pop().map(|node| (key, node)));
        text.seek(inner, self.position);
    }
}

impl Grammar for DefaultGrammar<'_, '_> {
    const DIALECT: SqlDialect = SqlDialect::Sheaf;

    fn apply(parser: &mut Parser<'_, Self>, rule: DialectRule) -> SqlResult<()> {
        match rule {
            DialectRule::Query if parser.is_end_at(0) => Err(SqlError::without_hint("the SQL is empty".to_owned())),
            DialectRule::Query => {
                parser.delegate_node(NodeKind::Query, SqlParser::parse_query)?;
                parser.check_end("end of statement")
            }
            DialectRule::InsertedRows => {
                Self::apply(parser, DialectRule::Query)?;
                let end = parser.position;
                let mut query = parser.nodes.pop().expect("a rule adds a node");
                parser.locate_lists(&mut query)?;
                parser.nodes.push(query);
                parser.position = end;
                Ok(())
            }
            DialectRule::Cte => {
                let start = parser.offset();
                let mut cte = parser.delegate(SqlParser::parse_cte)?;
                let node = lower_cte(parser.grammar.text, &mut cte);
                parser.push_node(start, NodeKind::Cte, vec![node]);
                Ok(())
            }
            DialectRule::Table => parser.delegate_node(NodeKind::Table, SqlParser::parse_table_factor),
            DialectRule::Expression => parser.delegate_node(NodeKind::Expression, SqlParser::parse_expr),
            DialectRule::Type => parser.delegate_node(NodeKind::Type, SqlParser::parse_data_type),
        }
    }
}

#[derive(Debug)]
struct ExtendedDialect {
    text: ParsedText,
    /// The number of expressions that may still be started.
    budget: Cell<usize>,
}

impl ExtendedDialect {
    /// Returns a parser at the position of sqlparser.
    fn open<'p, 'd>(&'p self, inner: &'p mut SqlParser<'d>) -> Parser<'p, DefaultGrammar<'p, 'd>> {
        let position = self.text.find_position(inner);
        let grammar = DefaultGrammar { text: &self.text, inner };
        Parser { position, ..Parser::new(&self.text.sql, Rc::clone(&self.text.tokens), grammar) }
    }

    /// Parses a model call, or the arguments of a function such as `ML.PREDICT`, if one comes next.
    fn parse_model_syntax(&self, inner: &mut SqlParser<'_>) -> Option<SqlResult<Expr>> {
        let next = inner.peek_token_ref();
        let Token::Word(word) = &next.token else { return None };
        let is_function = ModelOutput::from_function(&word.value).is_some();
        if !is_function && !word.value.eq_ignore_ascii_case("model") {
            return None;
        }
        let stand_in = Expr::Identifier(word.to_ident(next.span));
        let mut parser = self.open(inner);
        let key = parser.position;

        let parsed = if is_function {
            let names_model = matches!(parser.peek(2), TokenKind::String(_) | TokenKind::Parameter(_));
            (parser.is_any_at(1, "(") && names_model).then(|| parser.model_call())?
        } else {
            // sqlparser has read `ML.name(`, and will read the closing parenthesis.
            parser.position = key.checked_sub(4)?;
            let parsed = parser.is_at_model_table().then(|| parser.model_table())?;
            parser.position -= 1;
            parsed.map(|()| stand_in)
        };
        Some(parsed.inspect(|_| parser.finish_extension(key)))
    }

    /// Parses the arguments of `table_changes`, whose parentheses sqlparser reads.
    fn parse_change_arguments(&self, inner: &mut SqlParser<'_>) -> Option<SqlResult<Expr>> {
        let is_called =
            matches!(&inner.get_previous_token().token, Token::Word(word) if word.value.eq_ignore_ascii_case("table_changes"));
        if !is_called || inner.get_current_token().token != Token::LParen {
            return None;
        }
        let stand_in = Expr::Identifier(Ident::with_span(inner.peek_token_ref().span, "table_changes"));
        let mut parser = self.open(inner);
        let key = parser.position;
        parser.position = key.checked_sub(2)?;
        let parsed = parser.marked(NodeKind::Table, Parser::change_table);
        parser.position -= 1;
        Some(parsed.map(|()| stand_in).inspect(|_| parser.finish_extension(key)))
    }
}

/// Implements the flags that [`GenericDialect`] overrides. The exception is `supports_aliased_function_args`, because only a
/// model call takes `value AS name`.
macro_rules! generic_flags {
    ($($flag:ident)*) => {
        $(fn $flag(&self) -> bool {
            GenericDialect.$flag()
        })*
    };
}

impl Dialect for ExtendedDialect {
    fn parse_prefix(&self, inner: &mut SqlParser<'_>) -> Option<Result<Expr, ParserError>> {
        self.budget.set(self.budget.get().saturating_sub(1));
        if self.budget.get() == 0 {
            return Some(Err(ParserError::RecursionLimitExceeded));
        }
        let parsed = self.parse_change_arguments(inner).or_else(|| self.parse_model_syntax(inner))?;
        Some(parsed.map_err(|error| ParserError::ParserError(error.message)))
    }

    /// Reads a time travel clause. sqlparser has consumed its first word as the table's alias, which is its placeholder.
    fn is_table_factor_alias(&self, explicit: bool, keyword: &Keyword, inner: &mut SqlParser<'_>) -> bool {
        let mut parser = self.open(inner);
        let key = parser.position - 1;
        parser.position = key;
        if !explicit && parser.is_at_table_version() && parser.versioned_alias().is_ok() {
            parser.finish_extension(key);
            return true;
        }
        // If the clause is malformed, sqlparser reports its second word.
        self.text.seek(inner, key);
        inner.advance_token();
        GenericDialect.is_table_factor_alias(explicit, keyword, inner)
    }

    fn get_next_precedence(&self, inner: &SqlParser<'_>) -> Option<Result<u8, ParserError>> {
        let keyword = |ahead: usize| match &inner.peek_nth_token_ref(ahead).token {
            Token::Word(word) => word.keyword,
            _ => Keyword::NoKeyword,
        };
        match keyword(0) {
            // `glob` can be an alias without AS. It is an operator only in SQLite's dialect.
            Keyword::GLOB => Some(Ok(self.prec_unknown())),
            // `a IS DISTINCT FROM b IS NULL` compares `a` with `b IS NULL`.
            Keyword::IS if keyword(1 + usize::from(keyword(1) == Keyword::NOT)) == Keyword::DISTINCT => {
                Some(Ok(self.prec_value(Precedence::Is) - 1))
            }
            _ => None,
        }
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
        supports_cte_without_as supports_select_item_multi_column_alias supports_xml_expressions supports_exclude_constraint
    }
}
