"""Quoting and tokenizing of Spark SQL. Only the engine parses it; this finds names and top-level clauses."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from ._errors import ParseError

_TOKEN = re.compile(
    r"""(?P<space>(?:\s+|--[^\n]*|/\*.*?\*/)*)
        (?P<text>[rR]'[^']*'|[rR]"[^"]*"|'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`(?:[^`]|``)*`|\d+\.\w*|\w+|::|.|\Z)""",
    re.VERBOSE | re.DOTALL,
)
_OPERATOR_WORDS = re.compile("and|or|not|like|ilike|rlike|regexp|div|is|from|over|escape|collate|zone|distinct")
_FINAL_WORDS = re.compile("end|null|true|false|nulls")
_UNITS = re.compile("(year|month|week|day|hour|minute|(milli|micro)?second)s?")


def quote(name: str) -> str:
    """Returns a quoted identifier."""
    return "`" + name.replace("`", "``") + "`"


def string(text: str) -> str:
    """Returns a string literal. It escapes `$`, which would otherwise look like a parameter."""
    return "'" + re.sub(r"['\\$\x00-\x1f\x7f-\x9f\u2028\u2029]", lambda found: f"\\u{ord(found[0]):04x}", text) + "'"


def split_name(name: str) -> list[str]:
    """Splits a name such as "a.`b.c`" at the dots outside backticks."""
    parts = re.findall(r"`((?:[^`]|``)*)`|([^.]+)", name)
    return [plain or quoted.replace("``", "`") for quoted, plain in parts] or [""]


@dataclass
class Token:
    """A token, or with the text `(` everything up to the matching parenthesis."""

    text: str
    space: str = " "
    children: list[Token] = field(default_factory=list)

    @property
    def word(self) -> str:
        """The text in lower case, for comparing with keywords."""
        return self.text.lower()

    @property
    def name(self) -> str:
        """The unquoted identifier, or an empty string for another token."""
        is_identifier = re.fullmatch(r"`.+`|(?!\d+([lsydf]|bd|e\d*)?$)\w+", self.word, re.DOTALL)
        return split_name(self.text)[0] if is_identifier else ""


def tokenize(text: str) -> list[Token]:
    """Returns the top-level tokens, without comments."""
    levels: list[list[Token]] = [[]]
    for found in _TOKEN.finditer(text):
        token = Token(found["text"], " " if found["space"] else "")
        if token.text in ("'", '"', "`") or (token.text == ")" and len(levels) == 1):
            raise ParseError(f"[PARSE_SYNTAX_ERROR] Unmatched {token.text} in: {text}")
        if token.text == ")":
            levels.pop()
        elif token.text:
            levels[-1].append(token)
        if token.text == "(":
            levels.append(token.children)
    if len(levels) > 1 or not levels[0]:
        raise ParseError(f"[PARSE_SYNTAX_ERROR] Unexpected end of: {text}")
    return levels[0]


def to_text(tokens: Sequence[Token]) -> str:
    """Joins tokens."""
    texts = (token.space + (f"({to_text(token.children)})" if token.text == "(" else token.text) for token in tokens)
    return "".join(texts).strip()


def walk(tokens: list[Token], *, subqueries: bool = True) -> Iterator[tuple[list[Token], int]]:
    """Yields the list and the index of every token, in the order of the text. The caller may change later tokens."""
    for at, token in enumerate(tokens):
        yield tokens, at
        if subqueries or word_at(token.children, 0) not in ("select", "with"):
            yield from walk(token.children, subqueries=subqueries)


def word_at(tokens: Sequence[Token], at: int) -> str:
    """Returns a token in lower case, or an empty string outside the list."""
    return tokens[at].word if 0 <= at < len(tokens) else ""


def split_list(tokens: Sequence[Token]) -> list[list[Token]]:
    """Splits tokens at commas."""
    items: list[list[Token]] = [[]]
    for token in tokens:
        if token.text == ",":
            items.append([])
        else:
            items[-1].append(token)
    return items if tokens else []


def split_alias(tokens: list[Token]) -> tuple[list[Token], list[str]]:
    """Splits an item of a select list into its expression and its aliases."""
    if len(tokens) < 2:
        return tokens, []
    before, last = tokens[-2:]
    if before.word == "as":
        return tokens[:-2], [item[0].name for item in split_list(last.children)] or [last.name]
    follows_operand = re.match(r"""[\w`'"(\]]""", before.text) and not _OPERATOR_WORDS.fullmatch(before.word)
    is_unit = _UNITS.fullmatch(last.word) and any(token.word == "interval" for token in tokens)
    if last.name and follows_operand and not is_unit and not _FINAL_WORDS.fullmatch(last.word):
        return tokens[:-1], [last.name]
    return tokens, []


def as_name(tokens: Sequence[Token]) -> list[str]:
    """Returns the parts of a dotted name, or an empty list if the tokens are something else."""
    parts = [token.name for token in tokens[::2]]
    return parts if len(tokens) % 2 and all(parts) and all(token.text == "." for token in tokens[1::2]) else []
