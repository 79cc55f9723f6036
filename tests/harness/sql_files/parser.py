"""Splits a file into statements and session commands, and reads its directives."""

import re
from dataclasses import dataclass, field

from .lexer import InvalidFile, Lexer, Token

#: Directives name kinds of tables, or their groups.
KIND_GROUPS = {
    "columnar": ("row_store", "stripes", "compacted"),
    "heap": ("columnstore",),
    "hypertable": ("heap_chunks", "compressed_chunks", "cold_chunks"),
    "cluster": ("distributed", "reference", "single_shard"),
}
KINDS = tuple(kind for group in KIND_GROUPS.values() for kind in group)
_DIRECTIVE = re.compile(r"--\s*@(\w*)\s*(.*?)\s*")
_ERROR = re.compile(r"(?P<sqlstates>[0-9A-Z]{5}( [0-9A-Z]{5})*)( before (?P<major>\d+))?")
_SESSION_COMMAND = re.compile(r"\\(bg|(on|wait|close) \w+)")
_ROUTINE = re.compile(r"create (or replace )?(function|procedure) ")


@dataclass
class Step:
    """A statement, or a session command such as `\\on b`."""

    line: int
    text: str
    #: Whether the order of its rows is part of the result.
    is_ordered: bool = False
    #: The data of COPY FROM STDIN.
    copy_input: str | None = None
    copies_to_client: bool = False
    #: The SQLSTATEs with which it may fail on plain PostgreSQL. If there are any, it must fail.
    errors: list[str] = field(default_factory=list)
    #: The first major version on which it succeeds instead.
    succeeds_from: int | None = None
    #: Reasons, by kind.
    known_failures: dict[str, str] = field(default_factory=dict)
    time_column: str | None = None
    distribution_column: str | None = None


@dataclass
class SqlFile:
    steps: list[Step] = field(default_factory=list)
    #: Reasons, by kind.
    skipped: dict[str, str] = field(default_factory=dict)
    slow_kinds: set[str] = field(default_factory=set)


def parse(text: str) -> SqlFile:
    return _Parser(text).parse()


class _Parser:
    def __init__(self, text: str) -> None:
        self.lexer = Lexer(text)
        self.file = SqlFile()
        #: The tokens and directives of the unfinished statement.
        self.tokens: list[Token] = []
        self.directives: list[Token] = []
        self.parentheses = 0
        #: Open BEGIN ATOMIC blocks, and CASE expressions in them.
        self.blocks = 0
        self.last_statement_line = 0
        #: The names of cursors and prepared statements that have an ORDER BY.
        self.ordered_names: set[str] = set()

    def parse(self) -> SqlFile:
        for token in self.lexer:
            if token.type == "comment":
                self._add_comment(token)
            elif token.type == "command":
                self._add_command(token)
            elif token.text == ";" and self.parentheses == 0 and self.blocks == 0:
                self._finish_statement()
            else:
                self._add_token(token)
        if self.parentheses or self.blocks:
            raise InvalidFile(self.tokens[0].line, "the statement has an unbalanced parenthesis or BEGIN ATOMIC")
        self._finish_statement()
        if self.directives:
            raise InvalidFile(self.directives[0].line, "no statement follows the directive")
        return self.file

    def _add_comment(self, token: Token) -> None:
        match = _DIRECTIVE.fullmatch(token.text)
        if match is None:
            return
        name, argument = match.groups()
        if name == "skip":
            self.file.skipped |= _reasons(argument, token.line)
        elif name == "slow":
            self.file.slow_kinds.update(_kinds(argument, token.line) if argument else KINDS)
        elif not self.tokens and token.line == self.last_statement_line:
            _apply_directive(token, self.file.steps[-1])
        else:
            self.directives.append(token)

    def _add_command(self, token: Token) -> None:
        command = token.text.strip()
        if self.tokens or not _SESSION_COMMAND.fullmatch(command):
            raise InvalidFile(token.line, f"{command} is not supported; \\on NAME, \\bg, \\wait NAME and \\close NAME can stand between statements")
        self.file.steps.append(Step(token.line, command))

    def _add_token(self, token: Token) -> None:
        word = token.text.lower()
        if word == "(":
            self.parentheses += 1
        elif word == ")":
            self.parentheses -= 1
        elif self.parentheses == 0 and self._begins_block(word):
            self.blocks += 1
        elif word == "end" and self.blocks and self.parentheses == 0:
            self.blocks -= 1
        self.tokens.append(token)

    def _begins_block(self, word: str) -> bool:
        if word != "atomic":
            return word == "case" and self.blocks > 0
        words = [token.text.lower() for token in self.tokens]
        return words[-1:] == ["begin"] and _ROUTINE.match(" ".join(words)) is not None

    def _finish_statement(self) -> None:
        if not self.tokens:
            return
        first = self.tokens[0]
        last = self.tokens[-1]
        words = [token.text.lower() for token in self.tokens]
        step = Step(first.line, self.lexer.text[first.start:last.start + len(last.text)], self._is_ordered(words))
        if words[0] == "copy":
            step.copies_to_client = _has_at_top_level(words, "to", "stdout")
            if _has_at_top_level(words, "from", "stdin"):
                step.copy_input = self.lexer.take_copy_data()
        for directive in self.directives:
            _apply_directive(directive, step)
        self.file.steps.append(step)
        self.last_statement_line = self.lexer.line
        self.tokens = []
        self.directives = []

    def _is_ordered(self, words: list[str]) -> bool:
        if words[0] == "fetch":
            return words[-1] in self.ordered_names
        if words[0] == "execute":
            return not self.ordered_names.isdisjoint(words[1:2])
        if words[:2] == ["copy", "("]:
            return _has_order_by(words[2:_closing_index(words, 1)])
        is_ordered = _has_order_by(words)
        if words[0] in ("declare", "prepare"):
            self.ordered_names.difference_update(words[1:2])
            if is_ordered:
                self.ordered_names.update(words[1:2])
        return is_ordered


def _closing_index(words: list[str], opening: int) -> int:
    depth = 0
    for index in range(opening, len(words)):
        depth += (words[index] == "(") - (words[index] == ")")
        if depth == 0:
            return index
    return len(words)


def _has_at_top_level(words: list[str], first: str, second: str) -> bool:
    depth = 0
    for word, following in zip(words, words[1:], strict=False):
        depth += (word == "(") - (word == ")")
        if depth == 0 and (word, following) == (first, second):
            return True
    return False


def _has_order_by(words: list[str]) -> bool:
    while words[:1] == ["("] and _closing_index(words, 0) == len(words) - 1:
        words = words[1:-1]
    return _has_at_top_level(words, "order", "by")


def _apply_directive(token: Token, step: Step) -> None:
    match = _DIRECTIVE.fullmatch(token.text)
    assert match is not None
    name, argument = match.groups()
    if name == "error" and (error := _ERROR.fullmatch(argument)):
        step.errors = error["sqlstates"].split()
        step.succeeds_from = int(error["major"]) if error["major"] else None
    elif name == "known_failure":
        step.known_failures |= _reasons(argument, token.line)
    elif name == "time_column" and argument:
        step.time_column = argument
    elif name == "distribution_column" and argument:
        step.distribution_column = argument
    else:
        raise InvalidFile(token.line, f"invalid directive {token.text}; tests/README.md lists them")


def _kinds(names: str, line: int) -> list[str]:
    kinds: list[str] = []
    for name in re.split(r"[,\s]+", names.strip()):
        if name not in KINDS and name not in KIND_GROUPS:
            raise InvalidFile(line, f"unknown kind {name!r}; use {', '.join([*KIND_GROUPS, *KINDS])}")
        kinds += KIND_GROUPS.get(name, [name])
    return kinds


def _reasons(argument: str, line: int) -> dict[str, str]:
    names, _, reason = argument.partition(":")
    if not reason.strip():
        raise InvalidFile(line, "the directive needs the form KINDS: REASON")
    return dict.fromkeys(_kinds(names, line), reason.strip())
