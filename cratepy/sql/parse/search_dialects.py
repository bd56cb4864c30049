"""Extends the syntax of a search by the forms of Kibana, Lucene, Loki and VictoriaLogs.

Nearly each of these forms can also be a piece of a pasted line. Three rules keep such a line findable, and keep a
search from finding nothing without a notice (docs/architecture/search.md#finding-every-field):

1. What has two readings finds the rows of both, as ``error: timeout`` does.
2. What is only searched as text, but looks like more, gets a notice (:mod:`cratepy.sql.parse.search_hints`).
3. A text that is valid in the basic syntax is never refused (:mod:`cratepy.sql.parse.search_readings`).
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Final, Protocol

from cratepy.sql.parse.search_hints import find_hint, find_operator_hint
from cratepy.sql.parse.search_syntax import (
    EXACT,
    NAME,
    OPERATOR,
    ORDERINGS,
    QUOTED,
    REGEX,
    SPACED_OPERATOR,
    AllOf,
    AnyOf,
    BasicParser,
    Condition,
    Not,
    Term,
    find_misspelled,
    mark_terms,
    unescape,
)
from cratepy.support.regexes import escape_regex

#: A phrase in the curly quotes of a word processor.
_CURLY_PHRASE: Final = re.compile(r"(?<![^\s(:=~!+-])[\u201c\u201e]([^\u201c-\u201e\"]++)[\u201c\u201d](?![^\s),}])")
_CONNECTIVE: Final = re.compile(r'(&&|\|\||(?i:and|or))(?=[\s("])\s*+(?!\)|\Z|(?:AND|OR)\b)')  # a && b, a or b
_LOWER_NOT: Final = re.compile(r'[Nn]ot(?=[\s("])\s*+(?!\)|\Z)')
#: The negations that are probably a piece of a line, as in ``exit code -1`` and ``404 NOT FOUND``.
_PASTED_NEGATION: Final = re.compile(r"(?:-(?:[0-9.]++|[A-Za-z]{1,2})|NOT [A-Z]++)(?!\S)")
_REQUIRED: Final = re.compile(r'\+(?=[^\W\d]|["(@])')  # +timeout
_EXISTS: Final = re.compile(r"_(exists|missing)_\s*+:\s*+")
_EVERYTHING: Final = re.compile(r"\*:\*(?![^\s)])")
#: A name that is a field only if a sub-column has it, such as ``2xx`` or ``$type``.
_ODD_NAME: Final = re.compile(r'(?![0-9.]++:)[^\s:=<>!()"]++')
_FIELD_OPERATOR: Final = re.compile(r':!?=|(?::!?~|\s*+[=!]~\s*+)(?=["`])')  # a:=b, a:~"b", a=~"b"
_SPACED_COLON: Final = re.compile(r"(?:\s*+:\s++|\s++:(?![:=]))([<>]=?)?")  # level: error, status : >=500
#: What follows the name in ``Message<String>`` or ``msg>late</msg>``.
_TYPE_ARGUMENT: Final = re.compile(r"<[^\s>=,]++[>,]|>[^\s<]*+</")
_BOUND: Final = rf"{QUOTED.pattern}|[^\s\]}}]++"
#: ``[200 TO 300}``, where a brace excludes its bound.
_RANGE: Final = re.compile(rf"[\[{{]\s*+(?P<low>{_BOUND})\s++(?i:TO)\s++(?P<high>{_BOUND})\s*+[\]}}]")
_STRING: Final = re.compile(rf"{QUOTED.pattern}|`([^`]*+)`|'([^']*+)'", re.DOTALL)
_ITEM: Final = re.compile(r""""(?>[^"\\]|\\.)*+"|'[^']*+'|[^\s,()\[\]"'<>]++""")
_NEXT_ITEM: Final = rf"\s*+,\s*+(?:{_ITEM.pattern})"
#: What follows the name in ``status in (502, 503)``, ``status not in [502]``, ``status:in(502)`` or ``status:(1, 2)``.
_LIST: Final = re.compile(
    rf"(?:(?:\s++(?P<negation>(?i:not)\s++)?(?i:in)\s*+|:in)|:(?=[(\[]\s*+(?:{_ITEM.pattern}){_NEXT_ITEM}))"
    rf"[(\[]\s*+(?P<items>(?:{_ITEM.pattern})(?>{_NEXT_ITEM})*+)\s*+[)\]](?![^\s)])"
)
_SELECTOR: Final = re.compile(rf"(?:_stream:)?\{{(?=\s*+{NAME.pattern}\s*+(?:[=!]~|!?=)\s*+[\"`'])")  # {app="api"}
_MATCHER: Final = re.compile(rf"({NAME.pattern})\s*+([=!]~|!=|==?)\s*+(?=[\"`'])")  # app=~"api.*"
_LINE_FILTER: Final = re.compile(r"([|!][=~])\s*+(?=[\"`'])")  # |= "timeout"
_NEXT_STRING: Final = re.compile(r"\s++or\s++(?=[\"`'])")  # |= "timeout" or "refused"
_PARSER_STAGE: Final = re.compile(r"(?:json|logfmt|unpack|decolorize)(?=\s*+(?:[|!]|\Z))")
_FLAGS: Final = re.compile(r"\(\?[a-z]++\)")  # (?i)
_LUCENE_ESCAPE: Final = re.compile(r'\\([-+=&|><!(){}\[\]^"~?:\\/])')


class FieldNames(Protocol):
    """The names of a relation's fields, with those under which the columns of logs are sent."""

    @property
    def declared(self) -> Collection[str]:
        """The names of the columns and of their declared keys."""

    @property
    def columns(self) -> Collection[str]:
        """The names of the columns."""

    @property
    def has_other_keys(self) -> bool:
        """True if any other name may be that of a key."""

    @property
    def is_full(self) -> bool:
        """True if that is likely, because new keys are not declared."""

    def may_be_text(self, name: str, *, follows_word: bool) -> bool:
        """Return True if ``name:value`` may be a piece of a line, although a column answers to the name."""

    def is_searched_message(self, name: str) -> bool:
        """Return True for a name like ``msg``, which stands only for the searched column."""

    def __contains__(self, name: object, /) -> bool: ...
    def __iter__(self) -> Iterator[str]: ...
    def __len__(self) -> int: ...


def anchor_regex(regex: str) -> str:
    """Return an expression that matches where this one matches a whole value. Form feeds divide a field's values."""
    flags = found[0] if (found := _FLAGS.match(regex)) else ""
    return rf"{flags}(?:\A|\x0c)(?:{regex.removeprefix(flags)})(?:\Z|\x0c)"


class DialectParser(BasicParser):
    """Parses all forms. With ``is_sentence``, the ``or`` of ``no such file or directory`` is an ordinary word."""

    def __init__(self, text: str, fields: FieldNames, *, is_stored: bool, is_sentence: bool) -> None:
        super().__init__(text, fields, is_stored=is_stored)
        if '"' not in text:
            self._text = _CURLY_PHRASE.sub(r'"\1"', text)
        self._names, self._is_sentence = fields, is_sentence
        #: Where the last operand, the last bare word and the last AND or OR have ended.
        self._operand_end = self._word_end = self._connective_end = -1
        self._is_in_pipeline = False
        self.has_adjacent_words = False
        #: True after a range, ``field:~"…"``, ``field:!~"…"`` or ``field:!=…``, whose basic readings make no sense.
        self.has_further_operator = False
        self.notices: list[str] = []
        #: The tests of fields, by their position and their text.
        self._field_tests: dict[tuple[int, str], Condition] = {}

    def get_field_test(self, word: Term) -> Condition | None:
        """Return the test of a field that was parsed where the basic syntax has only a word, unless it negates."""
        test = self._field_tests.get((word.position, word.value))
        if isinstance(test, Not) or (isinstance(test, AnyOf) and self._is_basic_test(test, word)):
            return None
        return test

    def _is_basic_test(self, test: AnyOf, word: Term) -> bool:
        """Return True for ``status=500`` with a declared name, to which the basic syntax gives both readings itself."""
        first = test.operands[0]
        return word in test.operands and isinstance(first, Term) and first.field in self._names.declared

    # --- operators ---

    def _peek(self) -> str:
        """Return the next keyword or character. After an operand, ``&&`` and ``and`` give AND, and likewise for OR."""
        found = super()._peek()
        connective = _CONNECTIVE.match(self._text, self._at)
        if connective is None or len(found) > 1 or not self._follows(self._operand_end):
            return found
        is_among_words = self._follows(self._word_end) and not self._starts_field_test(connective.end())
        if found.isalpha() and self._is_sentence and is_among_words:
            return found
        return "AND" if found in "aA&" else "OR"

    def _accept(self, expected: str) -> bool:
        if is_next := self._peek() == expected:
            self._at += len("&&" if self._text.startswith("&&", self._at) else expected)
            if expected in ("AND", "OR"):
                self._connective_end = self._at
        return is_next

    def _follows(self, end: int) -> bool:
        """Return True if only blanks lie between an earlier offset and the current one."""
        return 0 <= end <= self._at and not self._text[end : self._at].strip()

    def _starts_field_test(self, at: int) -> bool:
        text = self._text
        if (name := NAME.match(text, at)) is None:
            return False
        operator = OPERATOR.match(text, name.end()) or _FIELD_OPERATOR.match(text, name.end())
        if operator is not None and text[operator.end() : operator.end() + 1].strip():
            return name[0] in self._names or name[0] == "_exists_" or (self._names.is_full and "=" not in operator[0])
        if _LIST.match(text, name.end()):
            return name[0] in self._names
        # In "is not valid: too long", a name and a colon are only words.
        is_spaced = _SPACED_COLON.match(text, name.end()) or SPACED_OPERATOR.match(text, name.end())
        return bool(is_spaced) and name[0] in self._names and not (self._is_sentence and operator)

    def _parse_negation(self, field: str | None) -> Condition:
        """Parse an operand of AND, which may also be written ``not level:info``, ``!level:info`` or ``+word``."""
        self._peek()
        text = self._text
        start = self._at
        follows_word = self._follows(self._word_end)
        follows_operand = self._follows(self._operand_end)
        if follows_word and (pasted := _PASTED_NEGATION.match(text, start)):
            self.notices.append(f"{pasted[0]} excludes records. To search for this text, put it in double quotes")
        lower_not = _LOWER_NOT.match(text, start)
        operand_start = lower_not.end() if lower_not else start + text.startswith("!", start)
        has_negation = operand_start > start
        condition: Condition
        if has_negation and (self._starts_field_test(operand_start) or self._negates_value(operand_start, field)):
            self._at = operand_start
            condition = Not(super()._parse_negation(field))
            if lower_not and field is None and (follows_word or not self._starts_field_test(operand_start)):
                # In "is not status: 5", the "not" may just as well belong to a pasted line.
                condition = AnyOf((condition, self._make_term(None, text[start : self._at], start)))
        else:
            self._at += bool(_REQUIRED.match(text, start))
            condition = super()._parse_negation(field)
        # Bare words in a row may be a sentence or, in level:(warn error), a forgotten OR.
        if isinstance(condition, Term) and not condition.is_quoted and condition.position == start + 1:
            if field is None:
                self.has_adjacent_words |= follows_word
                self._word_end = self._at
            elif follows_operand:
                self.notices.append(f"{field} must have all of these values. For any of them, write {field}:(a OR b)")
        self._operand_end = self._at
        return condition

    def _negates_value(self, after: int, field: str | None) -> bool:
        """Return True if the ``not`` or ``!`` here negates the word, phrase or group that begins at ``after``."""
        if self._text.startswith(('"', "("), after):  # !(a b), not "a b"
            return self._text[self._at] == "!" or not self._follows(self._word_end)
        if self._text[self._at] == "!":  # !important
            return False
        if field is not None:
            return not self._follows(self._operand_end)  # level:(not info)
        return self._follows(self._connective_end) and not self._is_sentence  # error and not timeout

    # --- fields ---

    def _parse_field_test(self) -> Condition | None:
        start = self._at
        if (special := self._parse_loki() or self._parse_existence() or self._parse_list()) is not None:
            return special
        if (test := self._parse_named_test()) is not None:
            self._field_tests[start + 1, self._text[start : self._at]] = test
        return test

    def _match_name(self) -> re.Match[str] | None:
        """Match what could be the name of a field: ``status``, ``"first name"``, or ``2xx`` if there is such a key."""
        odd = _ODD_NAME.match(self._text, self._at)
        if odd and self._text.startswith(":", odd.end()) and odd[0] in self._names:
            return odd
        return QUOTED.match(self._text, self._at) or NAME.match(self._text, self._at)

    def _parse_named_test(self) -> Condition | None:
        """Parse a name, an operator and a value. Return None, and consume nothing, if they are only words."""
        text = self._text
        written = self._match_name()
        if written is None:
            return None
        name = unescape(written[1]) if written.re is QUOTED else written[0]
        end = written.end()
        patterns = (_FIELD_OPERATOR, _SPACED_COLON, OPERATOR, SPACED_OPERATOR)
        found = next(filter(None, (pattern.match(text, end) for pattern in patterns)), None)
        if found is None and written.re is NAME:
            hint = find_operator_hint(name, text[end:], follows_word=self._follows(self._word_end))
            if hint and name in self._names:
                self.notices.append(hint)
        if found is None or (self._is_stored and name not in self._names):
            return super()._parse_field_test()
        if text[found.end() :].lstrip()[:1] in ("", ")"):
            # The value is missing. That is a mistake in "error:", but not in "failed with error:".
            return None if self._follows(self._word_end) else super()._parse_field_test()
        if name not in self._names:
            return self._parse_unknown_field(name, found)
        if _TYPE_ARGUMENT.match(text, end) and name not in self._names.declared:
            return None
        return self._parse_known_field(name, found, is_quoted=written.re is QUOTED)

    def _parse_known_field(self, name: str, found: re.Match[str], *, is_quoted: bool) -> Condition:
        """Parse the test of a field whose operator was ``found``. One like ``level: error`` also finds that text."""
        start = self._at
        follows_word = self._follows(self._word_end)
        self.has_further_operator |= found[0] in (":~", ":!~", ":!=")
        may_be_text = found.re is _SPACED_COLON or self._names.may_be_text(name, follows_word=follows_word)
        # The basic syntax takes only one value after `"user agent":` or `status=`.
        takes_one = found[0] in ("=", "==") or (is_quoted and found[0] == ":")
        if takes_one and (self._text.startswith("(", found.end()) or _RANGE.match(self._text, found.end())):
            may_be_text = True
        if found.re is not _FIELD_OPERATOR and not may_be_text and (test := super()._parse_field_test()) is not None:
            return test
        test = self._parse_operation(name, found)
        if may_be_text and not follows_word and found[0].strip(": ") in ORDERINGS:
            return mark_terms(test, is_tentative=True)  # An alternative would keep a bound of time from pruning.
        return self._add_pasted(test, start, found) if may_be_text else test

    def _parse_unknown_field(self, name: str, found: re.Match[str]) -> Condition | None:
        """Parse the test of a name that nothing declares, as that of a key if there may be one, and as text."""
        names = self._names
        start = self._at
        symbol = found[0].strip()
        is_spaced = symbol != found[0]
        value = self._text[found.end() :].lstrip()
        is_prose = is_spaced and self._follows(self._word_end) and not value.startswith('"')  # failed to open: no space
        if symbol.removeprefix(":") in ORDERINGS and value[0] not in '"-0123456789':
            return super()._parse_field_test()  # List<T>
        if symbol in ("!=", "<>"):  # tenant!=acme
            is_key = names.is_full and not is_prose
        elif is_spaced or symbol in ("=", "=="):  # tenant: acme, tenant=acme
            is_key = names.is_full
        else:  # tenant:acme, but not a typing error such as levl:info
            is_key = names.is_full or (names.has_other_keys and not find_misspelled(name, names.columns))
        is_quiet = is_prose or found[0] in ("=", "==")
        if not is_key:
            test = super()._parse_field_test()
            if not is_quiet and not (isinstance(test, Term) and test.unknown_field):
                self.notices.append(f"There is no field {name}, so it is searched as text{self._suggest(name)}")
            return test
        test = self._add_pasted(self._parse_operation(name, found), start, found)
        if not is_quiet:
            self._note_unknown(name, " and as text" if isinstance(test, AnyOf) else "")
        return test

    def _note_unknown(self, name: str, otherwise: str = "") -> None:
        where = f"among the keys without a sub-column{otherwise}"
        self.notices.append(f"There is no field {name} in the schema, so it is searched {where}{self._suggest(name)}")

    def _suggest(self, name: str) -> str:
        """Return a sentence about a similar field, or nothing. Loki's labels have underscores in place of dots."""
        dotted = name.removesuffix(".keyword").removeprefix("@").replace("_", ".")
        alike = (known for known in self._names if f"{known}.".replace("_", ".").startswith(f"{dotted}."))
        similar = min(alike, default=None) or find_misspelled(name, self._names)
        return "" if similar is None else f". Did you mean {similar}?"

    def _add_pasted(self, test: Condition, start: int, operator: re.Match[str]) -> Condition:
        """Return a condition that also finds the text of the test that has just been parsed."""
        if isinstance(test, Not):
            return mark_terms(test, is_tentative=True)
        name = self._text[start : operator.end()]
        value = self._text[operator.end() : self._at]
        has_wildcards = "*" in value and not value.startswith('"')
        if name[-1].isspace() and (quoted := QUOTED.fullmatch(value)):
            value = unescape(quoted[1])
        pasted = self._make_term(None, name + value, start, has_wildcards=has_wildcards)
        return AnyOf((mark_terms(test, is_tentative=True), pasted))

    def _parse_operation(self, name: str, found: re.Match[str]) -> Condition:
        """Parse the operator that was found after the name of a field, and its operand."""
        symbol = "".join(found[0].split())
        self._at = found.end()
        if found.re is not _FIELD_OPERATOR:
            return self._parse_operand(name, symbol.removeprefix(":") or ":")
        test: Condition
        if symbol.endswith("~"):  # a:~"b" matches anywhere in the value, and a=~"b" only all of it.
            regex = self._parse_string()
            test = self._make_term(name, regex if symbol[0] == ":" else anchor_regex(regex), found.end(), REGEX)
        else:
            self._peek()
            test = mark_terms(self._parse_operand(name, ":"), operator=EXACT)
        return Not(test) if "!" in symbol else test

    def _parse_operand(self, name: str, operator: str) -> Condition:
        """Parse a value or a range. ``status:[200 TO 300}`` means ``status>=200 AND status<300``."""
        if operator != ":" or (found := _RANGE.match(self._text, self._at)) is None:
            return super()._parse_operand(name, operator)
        self._at = found.end()
        self.has_further_operator = True
        symbols = {"low": ">=" if found[0][0] == "[" else ">", "high": "<=" if found[0][-1] == "]" else "<"}
        bounds = []
        for side, symbol in symbols.items():
            if found[side] != "*":
                self._note_hint(found[side], name, symbol)
                bounds.append(self._make_term(name, unescape(found[side].strip('"')), found.start(side), symbol))
        return AllOf(tuple(bounds)) if bounds else self._make_term(name, "*", found.start(), has_wildcards=True)

    def _parse_list(self) -> Condition | None:
        """Parse ``status in (502, 503)`` or another form of a list, if one is here. It also finds its own text."""
        text = self._text
        start = self._at
        written = NAME.match(text, start)
        if written is None or (found := _LIST.match(text, written.end())) is None:
            return None
        name = written[0]
        if found[0].startswith(":(") and (name == "body" or self._names.is_searched_message(name)):
            return None  # In msg:(failed, retrying), the comma is punctuation, and both words are wanted.
        has_colon = found[0].startswith(":")
        if name not in self._names:
            if self._is_stored or not self._names.is_full or found["negation"]:
                if not has_colon:
                    self.notices.append(f"There is no field {name}, so it is searched as text{self._suggest(name)}")
                return None
            self._note_unknown(name, " and as text")
        values = []
        for item in _ITEM.finditer(text, *found.span("items")):
            is_quoted = item[0][0] in "\"'"
            value = unescape(item[0][1:-1]) if is_quoted else item[0]
            if not is_quoted:
                self._note_hint(value, name, ":")
            values.append(self._make_term(name, value, item.start(), has_wildcards=not is_quoted and "*" in value))
        self._at = found.end()
        # As in SQL, "in" compares whole values, whereas a list after a colon is short for (a OR b).
        is_whole = not found[0].startswith((":(", ":["))
        test = mark_terms(AnyOf(tuple(values)), is_whole=is_whole, is_tentative=True)
        if has_colon:
            pasted = self._make_term(name, found[0][1:] if is_whole else found["items"], start)
        else:
            pasted = self._make_term(None, text[start : self._at], start)
        return AnyOf((Not(test) if found["negation"] else test, mark_terms(pasted, is_tentative=True)))

    def _parse_existence(self) -> Condition | None:
        """Parse Lucene's ``_exists_:name`` or ``*:*``, if it is here."""
        text, start = self._text, self._at
        if everything := _EVERYTHING.match(text, start):
            self._at = everything.end()
            return self._make_term(None, "*", start, has_wildcards=True)
        if (found := _EXISTS.match(text, start)) is None:
            return None
        if (written := QUOTED.match(text, found.end()) or NAME.match(text, found.end())) is None:
            raise self._error("for the records that have a field, write field:*")
        name = self._require_field(unescape(written[0].strip('"')))
        self._at = written.end()
        test = self._make_term(name, "*", start, has_wildcards=True)
        return test if found[1] == "exists" else Not(test)

    def _require_field(self, name: str) -> str:
        """Return a name that can only be meant as a field. Raises InvalidSearch if there cannot be one."""
        if name not in self._names:
            if self._is_stored or not self._names.has_other_keys:
                raise self._error(f"there is no field {name}")
            self._note_unknown(name)
        return name

    # --- Loki ---

    def _parse_loki(self) -> Condition | None:
        """Parse a selector, a filter of lines or a later stage of a pipeline, if one is here."""
        text, start = self._text, self._at
        if selector := _SELECTOR.match(text, start):
            self._at = selector.end()
            self._is_in_pipeline = True
            matchers = []
            while not self._accept("}"):
                matchers.append(self._parse_matcher())
                self._accept(",")
            return AllOf(tuple(matchers))
        if (found := _LINE_FILTER.match(text, start)) and (self._is_in_pipeline or found[1][0] == "|"):
            self._at = found.end()
            self._is_in_pipeline = True
            return self._parse_line_filter(found[1])
        if self._is_in_pipeline and (self._accept("|") or self._accept(",")):
            return self._parse_stage()
        return None

    def _parse_matcher(self) -> Condition:
        if (found := _MATCHER.match(self._text, self._at)) is None:
            raise self._error('write a selector as {service="api", level!="info"}, or as service:api -level:info')
        self._at = found.end()
        value = self._parse_string()
        if found[1] == "__error__" and not value and found[2] == "=":  # No line fails to be parsed.
            return self._make_term(None, "*", found.start(), has_wildcards=True)
        name = self._require_field(found[1])
        test: Condition
        if found[2].endswith("~"):
            test = self._make_term(name, anchor_regex(value), found.end(), REGEX)
        else:
            test = mark_terms(self._make_term(name, value, found.end()), is_whole=True, is_tentative=True)
        if not value or (value == ".*" and found[2].endswith("~")):  # To Loki, a missing label is empty.
            test = AnyOf((test, Not(self._make_term(name, "*", found.end(), has_wildcards=True))))
        return Not(test) if found[2][0] == "!" else test

    def _parse_line_filter(self, symbol: str) -> Condition:
        """Parse the strings of ``|= "a" or "b"``. They are substrings, in which a ``*`` is no wildcard."""
        tests = []
        while True:
            start = self._at
            value = self._parse_string()
            if symbol[1] == "~" or "*" in value:
                tests.append(self._make_term(None, value if symbol[1] == "~" else escape_regex(value), start, REGEX))
            else:
                tests.append(self._make_term(None, f"*{value}*", start, has_wildcards=True))
            if (another := _NEXT_STRING.match(self._text, self._at)) is None:
                return Not(AnyOf(tuple(tests))) if symbol[0] == "!" else AnyOf(tuple(tests))
            self._at = another.end()

    def _parse_stage(self) -> Condition:
        """Parse what follows a ``|``. Its OR ends at the next one."""
        self._peek()
        if parser := _PARSER_STAGE.match(self._text, self._at):  # The fields were read when the line arrived.
            self._at = parser.end()
            return self._make_term(None, "*", parser.start(), has_wildcards=True)
        alternatives = [[self._parse_label_filter()]]
        while (keyword := self._peek()) in ("AND", "OR"):
            self._accept(keyword)
            if keyword == "OR":
                alternatives.append([])
            alternatives[-1].append(self._parse_label_filter())
        return AnyOf(tuple(AllOf(tuple(tests)) for tests in alternatives))

    def _parse_label_filter(self) -> Condition:
        text = self._text
        if self._peek() == "(":
            test = self._parse_group(None)
        elif _MATCHER.match(text, self._at):
            test = self._parse_matcher()
        elif (name := NAME.match(text, self._at)) and (
            found := OPERATOR.match(text, name.end()) or SPACED_OPERATOR.match(text, name.end())
        ):
            test = self._parse_operation(self._require_field(name[0]), found)
        else:
            raise self._error('only a filter such as status>=500 can follow "|". Count, sort and format in SQL')
        self._operand_end = self._at
        return test

    # --- terms ---

    def _parse_string(self) -> str:
        if (found := _STRING.match(self._text, self._at)) is None:
            raise self._error("this quotation mark is not closed")
        self._at = found.end()
        return found[0][1:-1] if found[1] is None else unescape(found[1])

    def _parse_value(self, field: str | None, operator: str) -> Condition:
        """Parse a value. A backslash may be Lucene's escape or a part of the text, so both readings are searched."""
        term = self._parse_term(field, operator)
        if term.is_quoted or (plain := _LUCENE_ESCAPE.sub(r"\1", term.value)) == term.value:
            return term
        unescaped = self._make_term(field, plain, term.position - 1, operator, has_wildcards=term.has_wildcards)
        return AnyOf((mark_terms(term, is_tentative=True), unescaped))

    def _parse_term(self, field: str | None, operator: str) -> Term:
        term = super()._parse_term(field, operator)
        if not term.is_quoted or operator in ORDERINGS:
            self._note_hint(self._text[term.position - 1 : self._at], field, operator)
        return term

    def _note_hint(self, written: str, field: str | None, operator: str) -> None:
        if hint := find_hint(written, is_value=field is not None, is_bound=operator in ORDERINGS):
            self.notices.append(hint)

    def _make_term(
        self, field: str | None, value: str, offset: int, operator: str = ":", *, has_wildcards: bool = False
    ) -> Term:
        self._count_term()
        return Term(
            field=field,
            operator=operator,
            value=value,
            is_quoted=True,
            has_wildcards=has_wildcards,
            position=offset + 1,
        )
