//! sqlparser's Databricks dialect, with the literals, operators and precedences that it lacks.

use std::any::TypeId;

use datafusion_sql::sqlparser::ast::{BinaryOperator, Expr, ObjectName};
use datafusion_sql::sqlparser::dialect::{DatabricksDialect, Dialect, Precedence};
use datafusion_sql::sqlparser::keywords::Keyword;
use datafusion_sql::sqlparser::parser::{Parser, ParserError};
use datafusion_sql::sqlparser::tokenizer::Token;

/// The dialect to parse Spark SQL with.
#[derive(Debug)]
pub struct Databricks;

macro_rules! enable {
    ($($feature:ident),* $(,)?) => {
        $(fn $feature(&self) -> bool { true })*
    };
}

impl Dialect for Databricks {
    enable!(
        supports_bang_not_operator,
        supports_bitwise_shift_operators,
        supports_comma_separated_trim,
        supports_filter_during_aggregation,
        supports_group_by_expr,
        supports_group_by_with_modifier,
        supports_lambda_functions,
        supports_long_type_as_bigint,
        supports_map_literal_with_angle_brackets,
        supports_nested_comments,
        supports_numeric_prefix,
        supports_order_by_all,
        supports_select_item_multi_column_alias,
        supports_select_wildcard_except,
        supports_string_literal_backslash_escape,
        supports_string_literal_concatenation,
        supports_struct_literal,
        supports_table_versioning,
        supports_values_as_table_factor,
    );

    fn dialect(&self) -> TypeId {
        DatabricksDialect.dialect()
    }

    fn is_delimited_identifier_start(&self, character: char) -> bool {
        character == '`'
    }

    fn is_identifier_start(&self, character: char) -> bool {
        character.is_alphabetic() || character == '_'
    }

    fn is_identifier_part(&self, character: char) -> bool {
        character.is_alphanumeric() || character == '_'
    }

    fn get_next_precedence(&self, parser: &Parser) -> Option<Result<u8, ParserError>> {
        let precedence = match (
            &parser.peek_token_ref().token,
            &parser.peek_nth_token_ref(1).token,
        ) {
            (Token::StringConcat, _) => Precedence::PlusMinus,
            (Token::ShiftLeft | Token::ShiftRight, _) => Precedence::Xor,
            (Token::Colon, Token::Word(_) | Token::LBracket) => Precedence::DoubleColon,
            _ => return None,
        };
        Some(Ok(self.prec_value(precedence)))
    }

    fn parse_prefix(&self, parser: &mut Parser) -> Option<Result<Expr, ParserError>> {
        if is_at_column_from(parser) {
            let column = parser.parse_identifier().map(Expr::Identifier);
            return Some(column.map(|column| Expr::Nested(Box::new(column))));
        }
        let (Token::Word(word), Token::LParen) = (
            &parser.peek_token_ref().token,
            &parser.peek_nth_token_ref(1).token,
        ) else {
            return None;
        };
        match word.keyword {
            Keyword::STRUCT => Some(parse_struct(parser)),
            Keyword::CEIL | Keyword::FLOOR => Some(
                parser
                    .parse_identifier()
                    .and_then(|name| parser.parse_function(ObjectName::from(vec![name]))),
            ),
            _ => None,
        }
    }

    fn parse_infix(
        &self,
        parser: &mut Parser,
        left: &Expr,
        precedence: u8,
    ) -> Option<Result<Expr, ParserError>> {
        let combine: fn(Box<Expr>, Box<Expr>) -> Expr = if parser.parse_keyword(Keyword::DIV) {
            |left, right| Expr::BinaryOp {
                left,
                op: BinaryOperator::MyIntegerDivide,
                right,
            }
        } else if parser.parse_keywords(&[Keyword::IS, Keyword::DISTINCT, Keyword::FROM]) {
            // sqlparser would take a following `AND` into the right operand.
            Expr::IsDistinctFrom
        } else if parser.parse_keywords(&[
            Keyword::IS,
            Keyword::NOT,
            Keyword::DISTINCT,
            Keyword::FROM,
        ]) {
            Expr::IsNotDistinctFrom
        } else {
            return None;
        };
        Some(
            parser
                .parse_subexpr(precedence)
                .map(|right| combine(Box::new(left.clone()), Box::new(right))),
        )
    }
}

/// Whether the name `from` comes next, and was quoted. sqlparser rejects it as a selected column by its text alone.
fn is_at_column_from(parser: &Parser) -> bool {
    let next = &parser.peek_nth_token_ref(1).token;
    matches!(&parser.peek_token_ref().token, Token::Word(word)
        if word.keyword == Keyword::NoKeyword && word.quote_style.is_none() && word.value.eq_ignore_ascii_case("from"))
        && !matches!(next, Token::Period | Token::LParen | Token::Arrow)
}

/// `struct(a, b AS name, t.*)`
fn parse_struct(parser: &mut Parser) -> Result<Expr, ParserError> {
    parser.advance_token();
    parser.expect_token(&Token::LParen)?;
    let field = |parser: &mut Parser| {
        let value = parser.parse_wildcard_expr()?;
        if !parser.parse_keyword(Keyword::AS) {
            return Ok(value);
        }
        Ok(Expr::Named {
            expr: Box::new(value),
            name: parser.parse_identifier()?,
        })
    };
    let values = parser.parse_comma_separated0(field, Token::RParen)?;
    parser.expect_token(&Token::RParen)?;
    Ok(Expr::Struct {
        values,
        fields: Vec::new(),
    })
}
