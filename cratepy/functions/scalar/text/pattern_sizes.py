"""Compiles the regular expressions of users in bounded memory.

The ``regex`` package writes out the minimum number of repetitions of everything that is repeated, so the 24 characters
of ``((a{1000}){1000}){1000}`` become a billion nodes, and so do thirty nested ``(…)+``. The size is counted first, on
the package's own parse tree: a second parser could disagree with it about comments, classes and flags.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

import regex
from regex import _regex_core

from cratepy import limits
from cratepy.types.memory_checks import check_result

#: Items of a regular expression when its counted repetitions are written out, as the compiler does: 300 bytes each.
REGEX_EXPANDED_ITEMS_MAX: Final = 100_000
#: A longer literal in a regular expression is matched in pieces, because preparing one takes cubic time.
REGEX_LITERAL_CHARS_MAX: Final = 64
#: How much of one such literal a text is searched for at once, and how much if the literal only repeats itself.
REGEX_SEARCHED_CHARS_MAX: Final = 4_096
REGEX_PERIODIC_CHARS_MAX: Final = 400
#: The package's type stubs do not describe its parser.
_PARSER: Final[Any] = _regex_core
#: The memory that compiling takes for one item of a pattern.
ITEM_BYTES: Final = 400
_pack_literal: Final[Any] = getattr(_PARSER.Sequence, "_flush_characters", None)
#: For a pattern, the literal that each of its matches contains, if the package searches only for its start.
_required_literals: Final[WeakKeyDictionary[regex.Pattern[str], Any]] = WeakKeyDictionary()
#: That literal of the pattern which is being compiled.
_shortened_literal: Final[ContextVar[Any]] = ContextVar("shortened_literal", default=None)


def make_literal_test(expression: regex.Pattern[str], text: str) -> Callable[[int], bool] | None:
    r"""Return a test whether the text has the pattern's long literal at or after an index, or None if it has none.

    Without it, ``\w+`` followed by 700 a's would be tried at every position of a text that has only runs of 699.
    """
    literal = _required_literals.get(expression) if len(expression.pattern) > REGEX_LITERAL_CHARS_MAX else None
    if literal is None:
        return None
    wanted = "".join(map(chr, literal.characters))
    if literal.case_flags & regex.IGNORECASE:
        wanted = _fold_case(wanted)
        text = _fold_case(text)
    if expression.flags & regex.REVERSE:
        is_present = wanted in text
        return lambda _index: is_present
    return lambda index: text.find(wanted, index) >= 0


def _fold_case(text: str) -> str:
    """Return a text of the same length, in which letters that differ only in their case are equal."""
    if text.isascii():
        return text.lower()
    return text.translate({ord(letter): letter.upper().casefold()[0] for letter in set(text)})


def _choose_searched_string(literal: Any, reverse: bool) -> tuple[int, Any]:
    """Return the offset and the longest start of a literal whose tables are cheap, for the search before a match.

    The tables cost much only if a long end of the string occurs earlier in it too.
    """
    direction, step = -1 if reverse else 1, REGEX_LITERAL_CHARS_MAX
    characters = literal.characters[::direction][:REGEX_SEARCHED_CHARS_MAX]
    text, length_min = "".join(map(chr, characters)), REGEX_PERIODIC_CHARS_MAX
    if literal.case_flags & regex.IGNORECASE:
        text = _fold_case(text)
        length_min //= 2
    first_ends = {text[end - step : end]: end for end in range(len(text), step - 1, -1)}
    length = max(length_min, *first_ends.values())
    if length < len(literal.characters):
        _shortened_literal.set(literal)
    return 0, _PARSER.String(characters[:length][::direction], literal.case_flags)


def _pack_literal_in_pieces(info: Any, characters: list[int], case_flags: int, items: list[Any]) -> None:
    """Append a run of literal characters to the items of a sequence, as several short strings.

    At its first search, the package builds tables for a string in up to cubic time: three seconds for 2,000 equal
    letters. It holds the interpreter's lock meanwhile, and ignores its timeout. Full case folding uses no tables.
    """
    packed: list[Any] = []
    _pack_literal(info, characters, case_flags, packed)
    step = REGEX_LITERAL_CHARS_MAX
    for item in packed:
        is_long = isinstance(item, _PARSER.String) and len(item.characters) > step
        if is_long and item.case_flags != _PARSER.FULLIGNORECASE:
            for start in range(0, len(item.characters), step):
                piece = _PARSER.String(item.characters[start : start + step], item.case_flags)
                # A piece alone may occur everywhere in a text that lacks the literal.
                piece.get_required_string = partial(_choose_searched_string, item)
                items.append(piece)
        else:
            items.append(item)


def _split_long_literals() -> None:
    """Make the package pack literals in pieces, unless its private method is missing or works differently now.

    The package has no option for this, and its optimizer would join the pieces of a rewritten pattern again.
    """
    if (original := vars(_PARSER.Sequence).get("_flush_characters")) is None:
        return
    _PARSER.Sequence._flush_characters = staticmethod(_pack_literal_in_pieces)
    text = "a" * REGEX_LITERAL_CHARS_MAX + "bc"
    with contextlib.suppress(Exception):
        if regex.compile(text, cache_pattern=False).fullmatch(text):
            return
    _PARSER.Sequence._flush_characters = original


_split_long_literals()


def estimate_cached_bytes(items: int) -> int:
    """Return the size of a pattern in its cache. Even the largest must fit, or each row would compile it again."""
    return min((items + 16) * ITEM_BYTES, limits.PATTERN_CACHE_BYTES_MAX // 2)


def compile_bounded(pattern: str, options: int = 0) -> tuple[regex.Pattern[str], int]:
    """Compile a regular expression, and return it with its size in items once repetitions are expanded.

    For a pattern without ``{`` or ``+`` the size is its length. Raise ``regex.error`` if it is invalid or too large.
    """
    try:
        items = _count_items(_parse(pattern, options)) if "{" in pattern or "+" in pattern else len(pattern)
        if items > max(REGEX_EXPANDED_ITEMS_MAX, 2 * len(pattern)):
            raise regex.error(f"its repetitions expand to more than {REGEX_EXPANDED_ITEMS_MAX} items")
        check_result("a regular expression", 0, work_bytes=items * ITEM_BYTES)
        _shortened_literal.set(None)
        expression = regex.compile(pattern, options, cache_pattern=False)
        if (literal := _shortened_literal.get()) is not None:
            _required_literals[expression] = literal
        return expression, items
    except RecursionError:
        raise regex.error("it is nested too deeply") from None
    except (ValueError, OverflowError, KeyError) as error:  # For example, flags that exclude each other.
        raise regex.error(str(error)) from None
    finally:
        regex.purge()  # The package keeps the text of every pattern for ever, even if it does not cache the pattern.


def _parse(pattern: str, options: int) -> Any:
    """Parse a pattern into the ``regex`` package's syntax tree, restarting after a global flag as ``regex.compile``
    does.
    """
    while True:
        source = _PARSER.Source(pattern)
        info = _PARSER.Info(options, source.char_type, {})
        info.guess_encoding = regex.UNICODE
        source.ignore_space = bool(info.flags & regex.VERBOSE)
        if hasattr(source, "use_unicode_space"):
            source.use_unicode_space(bool(info.flags & regex.VERSION1))
        try:
            return _PARSER._parse_pattern(source, info)
        except _PARSER._UnscopedFlagSet:
            options = info.global_flags


def _count_items(node: Any) -> int:
    """Count the nodes of a pattern's syntax tree. A repeated part counts once more than its minimum repetitions."""
    if isinstance(node, list | tuple):
        return sum(map(_count_items, node))
    if not isinstance(node, _PARSER.RegexBase):
        return 0
    inner = sum(_count_items(child) for name, child in vars(node).items() if name != "_key")
    if isinstance(node, _PARSER.GreedyRepeat):
        return 1 + inner * (int(node.min_count) + 1)
    return inner + (not isinstance(node, _PARSER.Sequence))
