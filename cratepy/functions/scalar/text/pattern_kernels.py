"""Matches regular expressions against whole arrays with Arrow's RE2, if the pattern is constant and means the same
there.

Our dialect is that of the ``regex`` package. RE2 has no look-around and no backreferences, its digit, word, space and
word-boundary classes are ASCII-only, and its ``$`` does not match before a final newline. Rows where that could matter
are left to the row function. Source: RE2's "Syntax".

For example, ``a(?=b)`` is never sent to RE2: ``_translate_for_re2`` returns None, and so does the kernel. ``a$`` is
sent, but the kernel's ``PartialResult`` marks the rows that contain a newline, which are then computed again.
"""

from __future__ import annotations

import functools
import itertools
import re
from collections.abc import Callable
from typing import Any, Final

import numpy as np
import pyarrow as pa
import regex

from cratepy import limits
from cratepy.functions.kernel_utils import (
    PartialResult,
    as_large_string,
    constant_value_of,
    leave_nulls,
    to_mask,
    to_numbers,
)
from cratepy.functions.scalar.list_elements import Elements, build_lists
from cratepy.functions.scalar.list_kernels import of_items
from cratepy.functions.scalar.text.pattern_sizes import compile_bounded
from cratepy.functions.scalar.text.string_kernels import replacement_fits_batch
from cratepy.support.records import dataclass
from cratepy.types import lazy_compute as pc
from cratepy.types.memory_checks import batch_bytes_max
from cratepy.types.string_arrays import cut_strings, find_rows, null_matches, null_rows, string_bytes, take_strings

_SPACE: Final = ord(" ")
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_KNOWN_ESCAPES: Final = re.compile(r"[dDwWsSbBAZntrfx]|[ -/:-@\[-`{-~]")
_CLASS: Final = re.compile(r"\[\^?\]?[^\]]*+(?:\]|\Z)")
#: Character class syntax that RE2 may read differently: named classes, set operations, a range with an escape at an
#: end.
_ODD_CLASS: Final = re.compile(r".\[|&&|--|~~|\|\||\0-.|[^\[^]-\0")
#: Syntax outside classes that is not sent to RE2: special groups, possessive quantifiers, braces that are not a count.
_NOT_RE2: Final = re.compile(r"\(\?(?!:|i:)|[*+?}]\+|\{(?!\d+(,\d*)?\})")
_LEADING_FLAGS: Final = re.compile(r"\(\?([ism]+)\)")
#: Syntax with which a group may match the empty string, as in ``(a*)``, ``(a?)`` and ``(a|)``.
_MAY_SKIP: Final = re.compile(r"[*^$]|(?<!\()\?|\{0|[(:|][|)]")
_ESCAPE_CLASS_OR_GROUP: Final = re.compile(r"\\.|\[\^?+\]?+(?>\\.|[^\]])*+\]|\((?!\?)", re.DOTALL)
#: Each group of a match may copy the whole string.
_GROUPS_MAX: Final = 32
_JAVA_GROUP: Final = re.compile(r"\$(\d)(?!\d)")
#: The Turkish dotted and dotless I, which RE2 does not case-fold.
_ODD_CASES: Final = "\u0130\u0131"
#: Latin, Greek, Cyrillic, Hebrew and the common Chinese and Japanese characters have no other digits or spaces.
_OTHER_DIGITS_AND_SPACES: Final = r"\x0b\x1c-\x1f\x{85}\x{a0}\x{660}-\x{3000}\x{a000}-\x{10ffff}"
_BEYOND_ASCII: Final = r"\x0b\x1c-\x1f\x{80}-\x{10ffff}"


@dataclass(frozen=True, slots=True)
class _Re2Pattern:
    """A pattern translated for RE2, with the properties that decide which kernels may use it."""

    source: str
    groups: int
    #: The body of a character class that matches the characters which RE2 may treat differently.
    unsafe_characters: str
    may_be_empty: bool
    #: Whether a match may depend on the text around it, other than by an anchor at an end of the whole pattern.
    looks_around: bool
    is_anchored: bool
    #: Whether it may repeat a group that matches the empty string. RE2 then also finds a match, but a different one.
    may_repeat_empty: bool

    @property
    def can_search_rest(self) -> bool:
        """True if Arrow finds all matches. It searches for each in the rest of the string, as if that were all."""
        return not (self.may_repeat_empty or self.may_be_empty or self.looks_around or self.is_anchored)

    def unsafe_rows(self, texts: pa.Array) -> np.ndarray:
        """Return a mask of the strings that contain a character which RE2 may treat differently."""
        data = np.frombuffer(texts.buffers()[2] or b"", np.int8)
        # As signed bytes, control characters and non-ASCII bytes are all less than a space.
        if not self.unsafe_characters or data.min(initial=_SPACE) >= _SPACE:
            return np.zeros(len(texts), bool)
        return to_mask(pc.match_substring_regex(texts, f"[{self.unsafe_characters}]"))


@functools.lru_cache(limits.RE2_PATTERNS_CACHED_MAX)
def _translate_for_re2(pattern: str | None, *, ignores_case: bool = False) -> _Re2Pattern | None:
    """Translate a pattern for RE2, or return None if RE2 does not support it or may read it differently."""
    if pattern is None or len(pattern) > limits.REGEX_PATTERN_CHARS_MAX:
        return None
    letters = {"i"} if ignores_case else set()
    if leading := _LEADING_FLAGS.match(pattern):
        pattern, letters = pattern[leading.end() :], letters.union(leading[1])
    # In the bare pattern each class is replaced by one ordinary character, and each escape by a NUL.
    escapes, unescaped = set(_ESCAPE.findall(pattern)), _ESCAPE.sub("\0", pattern)
    bare = _CLASS.sub("_", unescaped)
    if not all(map(_KNOWN_ESCAPES.fullmatch, escapes)) or _NOT_RE2.search(bare) or set(pattern) & set(_ODD_CASES):
        return None
    if any(_ODD_CLASS.search(character_class[:-1]) for character_class in _CLASS.findall(unescaped)):
        return None
    pattern_for_re2 = _ESCAPE.sub(lambda escape: r"\z" if escape[1] == "Z" else escape[0], pattern)
    source = f"(?{''.join(sorted(letters))}:{pattern_for_re2})"
    # A word boundary never matches in an empty text, so it is removed to test whether a match can be empty.
    unbounded = _ESCAPE.sub(lambda escape: "(?:)" if escape[1] in "bB" else escape[0], source)
    try:
        # Try RE2 first: it immediately rejects a pattern that would expand to a million repetitions.
        _, may_be_empty = (pc.match_substring_regex(pa.array([""]), regex)[0].as_py() for regex in (source, unbounded))
        groups = compile_bounded(pattern)[0].groups
    except pa.ArrowInvalid, regex.error:
        return None
    odd = r"\n" if "$" in bare or "m" in letters else ""
    odd += _BEYOND_ASCII if escapes & set("wWbB") else _OTHER_DIGITS_AND_SPACES if escapes & set("dDsS") else ""
    odd += _ODD_CASES if "i" in letters or "(?i:" in bare else ""
    outside, repeated = _split_groups(bare)
    has_edges = bool(escapes & set("bBAZ"))
    inner = bare if "|" in outside else bare.removeprefix("^").removesuffix("$")
    looks_around = has_edges or bool(set(inner) & set("^$")) or bare.startswith(("^*", "^?", "^{"))
    may_idle = any(has_edges or _MAY_SKIP.search(group) for group in repeated)
    return _Re2Pattern(source, groups, odd, may_be_empty, looks_around, bare.startswith("^"), may_idle)


def _split_groups(bare: str) -> tuple[str, list[str]]:
    """Split a simplified pattern into the text outside all groups and the list of groups that are repeated."""
    outside, repeated, starts = "", [], []
    for place, character in enumerate(bare):
        if character == "(":
            starts.append(place)
        elif not starts:
            outside += character
        elif character == ")":
            start = starts.pop()
            repeated += [bare[start : place + 1]] if bare.startswith(("*", "+", "{"), place + 1) else []
    return outside, repeated


def regex_match_kernel(*, ignores_case: bool) -> Callable[[Any, Any], PartialResult | None]:
    """Return the kernel for ``~`` or ``~*``, which match the whole string.

    Only for ``~`` does a dot match a newline.
    """

    def kernel(texts: pa.Array, patterns: pa.Array) -> PartialResult | None:
        pattern, given = (
            _translate_for_re2(constant_value_of(patterns), ignores_case=ignores_case),
            as_large_string(texts),
        )
        if pattern is None:
            return None
        whole = rf"\A(?{'' if ignores_case else 's'}:{pattern.source})\z"
        return PartialResult(pc.match_substring_regex(given, whole), pattern.unsafe_rows(given))

    return kernel


def regex_search_kernel(texts: pa.Array, patterns: pa.Array) -> PartialResult | None:
    """Test an array for a match anywhere in each string, or return None if RE2's result might differ from ours."""
    pattern, given = _translate_for_re2(constant_value_of(patterns)), as_large_string(texts)
    if pattern is None:
        return None
    return PartialResult(pc.match_substring_regex(given, pattern.source), pattern.unsafe_rows(given))


def match_with_re2(kernel: Callable[[Any, Any], PartialResult | None], given: str, pattern: str) -> bool | None:
    """Match one string against a pattern with a kernel. Return None if RE2's answer might differ from ours."""
    found = kernel(pa.array([given], pa.string()), pa.array([pattern], pa.string()))
    return None if found is None or found.needs_fallback[0] else bool(found.values[0].as_py())


def regexp_replace_kernel(
    texts: pa.Array, patterns: pa.Array, replacements: pa.Array, options: pa.Array | None = None
) -> PartialResult | None:
    """Apply ``regexp_replace`` to an array, or return None if RE2's result might differ from ours.

    Arrow replaces a first match without seeing the text around it, and RE2 skips an empty match right after another
    match.
    """
    new, letters = constant_value_of(replacements), "" if options is None else constant_value_of(options)
    if new is None or letters is None or set(letters) - set("gi") or "\\" in new:
        return None
    pattern, given = (
        _translate_for_re2(constant_value_of(patterns), ignores_case="i" in letters),
        as_large_string(texts),
    )
    if pattern is None or pattern.may_repeat_empty or (pattern.looks_around and "g" not in letters):
        return None
    if "g" in letters and pattern.may_be_empty:
        return None
    rewritten = _JAVA_GROUP.sub(r"\\\1", new)
    if "$" in rewritten or not replacement_fits_batch(given, 1, new, new.count("$")):
        return None
    if any(int(number) > pattern.groups for number in _JAVA_GROUP.findall(new)):
        return None
    found = pc.replace_substring_regex(given, pattern.source, rewritten, max_replacements=None if "g" in letters else 1)
    return PartialResult(found, pattern.unsafe_rows(given))


def regexp_count_kernel(texts: pa.Array, patterns: pa.Array) -> PartialResult | None:
    """Apply ``regexp_count`` to an array, or return None if RE2's result might differ from ours."""
    pattern, given = _translate_for_re2(constant_value_of(patterns)), as_large_string(texts)
    if pattern is None or not pattern.can_search_rest:
        return None
    return PartialResult(pc.count_substring_regex(given, pattern.source), pattern.unsafe_rows(given))


def regex_split_kernel(texts: pa.Array, patterns: pa.Array) -> PartialResult | None:
    """Apply ``regexp_split_to_array`` to an array, or return None if RE2's result might differ from ours."""
    pattern, given = _translate_for_re2(constant_value_of(patterns)), as_large_string(texts)
    # Each element takes a view of 16 bytes.
    if pattern is None or not pattern.can_search_rest or 17 * given.nbytes > batch_bytes_max():
        return None
    return PartialResult(pc.split_pattern_regex(given, pattern.source), pattern.unsafe_rows(given))


def regex_substring_kernel(texts: pa.Array, patterns: pa.Array, *, is_whole: bool = False) -> PartialResult | None:
    """Apply ``substring(text FROM pattern)`` to an array, or return None if RE2's result might differ from ours.

    With ``is_whole``, the result is the whole match even if the pattern has groups.
    """
    pattern, given = _translate_for_re2(constant_value_of(patterns)), texts.cast(pa.string())
    if pattern is None or pattern.may_repeat_empty:
        return None
    spans = _find_spans(given, pattern.source, 0 if is_whole else min(pattern.groups, 1))
    return PartialResult(_cut_spans(given, spans.flatten()[0]), pattern.unsafe_rows(given))


def regexp_instr_kernel(texts: pa.Array, patterns: pa.Array) -> PartialResult | None:
    """Compute ``regexp_instr`` for a slice, or return None if RE2's result might differ from ours."""
    if (pattern := _translate_for_re2(constant_value_of(patterns))) is None:
        return None
    before = _cut_spans(texts, _find_spans(texts, pattern.source, 0).flatten()[0], takes_prefix=True)
    found = pc.add(pc.utf8_length(before), 1).fill_null(0)
    return PartialResult(null_rows(found, find_rows(texts.is_null())), pattern.unsafe_rows(texts))


def regexp_match_kernel(
    texts: pa.Array, patterns: pa.Array, options: pa.Array | None = None, *, is_set: bool = False
) -> PartialResult | None:
    """Compute ``regexp_match`` for a slice or, with ``is_set``, the list of rows of ``regexp_matches``."""
    letters = "" if options is None else constant_value_of(options)
    if letters is None or letters.strip("gi" if is_set else "i"):
        return None
    pattern = _translate_for_re2(constant_value_of(patterns), ignores_case="i" in letters)
    if pattern is None or pattern.may_repeat_empty or pattern.groups > _GROUPS_MAX:
        return None
    if "g" not in letters:
        found = _list_groups(texts, pattern.source, pattern.groups)
        found = build_lists(to_mask(found.is_valid()), found.drop_null()) if is_set else found
        return PartialResult(found, pattern.unsafe_rows(texts))
    if not pattern.can_search_rest:
        return None
    # With a NUL on either side of each match, every second piece between NULs is a match.
    marked = pc.replace_substring_regex(null_matches(texts, r"\x00"), pattern.source, "\0\\0\0")
    pieces = Elements(pc.split_pattern(marked, "\0"))
    matches = pieces.values.filter((np.arange(len(pieces.values)) - pieces.starts[pieces.rows]) % 2 == 1)
    found = _list_groups(matches, rf"\A{pattern.source}\z", pattern.groups) if pattern.groups else of_items(matches)
    is_left = pattern.unsafe_rows(texts) | leave_nulls(marked, texts).needs_fallback
    return PartialResult(build_lists(pieces.lengths // 2, found), is_left)


def _list_groups(texts: pa.Array, source: str, groups: int) -> pa.Array:
    spans = _find_spans(texts, source, groups)
    return null_rows(of_items(*(_cut_spans(texts, group) for group in spans.flatten())), find_rows(spans.is_null()))


def _find_spans(texts: pa.Array, source: str, groups: int) -> pa.Array:
    """Return a struct with the start and length of the first ``groups`` groups, or of the whole match if that is 0."""
    numbers = itertools.count()

    def name_group(piece: re.Match[str]) -> str:
        if piece[0] != "(":
            return piece[0]
        return f"(?P<g{number}>" if (number := next(numbers)) < groups else "(?:"

    named = _ESCAPE_CLASS_OR_GROUP.sub(name_group, source)  # Arrow takes only groups with names.
    return pc.extract_regex_span(texts, named if groups else f"(?P<whole>{named})")


def _cut_spans(texts: pa.Array, spans: pa.Array, *, takes_prefix: bool = False) -> pa.Array:
    """Return the part of each string at a span, or the part before it."""
    (data, offsets), is_found = string_bytes(texts), to_mask(spans.is_valid())
    starts, lengths = to_numbers(spans.flatten()).reshape(-1, 2).T
    origins = offsets[:-1][is_found]
    edges = (origins, origins + starts) if takes_prefix else (origins + starts, origins + starts + lengths)
    return take_strings(cut_strings(data.data, *edges), is_found.cumsum() - 1, is_found)
