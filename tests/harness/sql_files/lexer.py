"""PostgreSQL's lexical rules, as far as they decide where a statement ends."""

import re
from typing import NamedTuple

_TOKEN = re.compile(r"""
      (?P<space>\s+)
    | (?P<comment>--[^\n]*)
    | (?P<block_comment>/\*)
    | (?P<quoted>[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|\$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$)
    | (?P<unterminated>[eE]?'|"|\$(?:[^\W\d]\w*)?\$)
    | (?P<word>[^\W\d][\w$]*)
    | (?P<command>\\[^\n]*)
    | (?P<symbol>.)""", re.S | re.X)
_COMMENT_DELIMITER = re.compile(r"/\*|\*/")
_END_OF_DATA = re.compile(r"^\\\.$", re.M)


class InvalidFile(ValueError):
    def __init__(self, line: int, problem: str) -> None:
        super().__init__(f"line {line}: {problem}")


class Token(NamedTuple):
    #: The name of a group of _TOKEN.
    type: str
    text: str
    start: int
    line: int


class Lexer:
    """Iterates over the tokens of a file, without white space and block comments."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.position = 0
        self.line = 1

    def __iter__(self) -> "Lexer":
        return self

    def __next__(self) -> Token:
        while match := _TOKEN.match(self.text, self.position):
            token = Token(str(match.lastgroup), match[0], self.position, self.line)
            if token.type == "unterminated":
                raise InvalidFile(token.line, f"{token.text} is never closed")
            if token.type == "block_comment":
                self._skip_block_comment()
                continue
            self._advance(match.end())
            if token.type != "space":
                return token
        raise StopIteration

    def take_copy_data(self) -> str:
        """Consumes the lines between the current one and the end-of-data marker."""
        marker = _END_OF_DATA.search(self.text, self.position)
        if marker is None:
            raise InvalidFile(self.line, "the data of COPY FROM STDIN must end with a line \\.")
        rest_of_line, _, data = self.text[self.position:marker.start()].partition("\n")
        if rest_of_line.strip():
            raise InvalidFile(self.line, "nothing may follow COPY FROM STDIN on its line")
        self._advance(marker.end())
        return data

    def _skip_block_comment(self) -> None:
        depth = 0
        for delimiter in _COMMENT_DELIMITER.finditer(self.text, self.position):
            depth += 1 if delimiter[0] == "/*" else -1
            if depth == 0:
                self._advance(delimiter.end())
                return
        raise InvalidFile(self.line, "/* is never closed")

    def _advance(self, position: int) -> None:
        self.line += self.text.count("\n", self.position, position)
        self.position = position
