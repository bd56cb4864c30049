"""Lists the functions of templates: those of Go itself, and those that Prometheus adds."""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple
from urllib.parse import quote_plus

import pyarrow as pa

from cratepy.functions.promql.label_functions import REFERENCE, name_groups
from cratepy.functions.promql.matchers import announce_pattern
from cratepy.functions.templates import humanizing
from cratepy.functions.templates.printing import join_texts, print_formatted, print_value, print_values
from cratepy.functions.templates.values import Arguments, Failure, Struct, name_type, read_field
from cratepy.limits import MIB
from cratepy.types import lazy_compute as pc

#: The steps that a regular expression counts as, and its length with the replacement, times that of its text.
ALERT_TEMPLATE_PATTERN_STEPS: Final = 200
ALERT_TEMPLATE_PATTERN_WORK_MAX: Final = MIB

_SECONDS: Final = {"y": 31_536_000, "w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1, "ms": 0.001}
_DURATION: Final = re.compile("".join(f"(?:([0-9]{{1,18}}){unit})?" for unit in _SECONDS) + "|0")
_ADDRESS: Final = re.compile(r"(?:\[([^\[\]]*+)\]|([^:\[\]]*+)):([^:\[\]]*+)")
#: In Go, only white space and ASCII's punctuation end a word.
_WORD_START: Final = re.compile(r"(?:\A|(?<=[\s\x00-/:-@\[-^`{-\x7f]))\w")
_HTML: Final = str.maketrans({"<": "&lt;", ">": "&gt;", "&": "&amp;", '"': "&#34;", "'": "&#39;", "\0": "\ufffd"})


class Function(NamedTuple):
    """A function with the types of its required arguments."""

    run: Callable[..., Any]
    parameters: tuple[type, ...] = (object,)
    takes_more: bool = False
    #: The steps that a call counts as, apart from the lengths of its arguments and its result.
    steps: int = 1


def _equals(left: Any, *others: Any) -> bool:
    for right in others:
        if left is not None and right is not None:
            _check_comparable(left, right, (str, int, float, bool))
        if left == right:
            return True
    return False


def _is_less(left: Any, right: Any) -> bool:
    _check_comparable(left, right, (str, int, float))
    return left < right


def _check_comparable(left: Any, right: Any, kinds: tuple[type, ...]) -> None:
    if type(left) is not type(right) or type(left) not in kinds:
        raise Failure(f"incompatible types for comparison: {name_type(type(left))} and {name_type(type(right))}")


def _measure(value: Any) -> int:
    if not isinstance(value, str | list | dict):
        raise Failure(f"len of type {name_type(type(value))}")
    return len(value.encode() if isinstance(value, str) else value)


def _index(value: Any, *keys: Any) -> Any:
    for key in keys:
        if isinstance(value, dict) and isinstance(key, str):
            value = read_field(value, key)
        elif not isinstance(value, str | list) or type(key) is not int:
            raise Failure(f"can't index {name_type(type(value))} with {name_type(type(key))}")
        elif not 0 <= key < _measure(value):
            raise Failure(f"index out of range: {key}")
        else:
            value = value.encode()[key] if isinstance(value, str) else value[key]
    return value


def _slice(value: Any, *ends: Any) -> Any:
    if not isinstance(value, str | list) or len(ends) > 2 or any(type(end) is not int for end in ends):
        raise Failure("a string or a list and at most two integers are expected")
    length = _measure(value)
    start = ends[0] if ends else 0
    stop = ends[1] if len(ends) == 2 else length
    if not 0 <= start <= stop <= length:
        raise Failure("index out of range")
    return value.encode()[start:stop].decode(errors="replace") if isinstance(value, str) else value[start:stop]


def _take_first(samples: list[Struct]) -> Struct:
    if not samples:
        raise Failure("first() called on vector with no elements")
    return samples[0]


def _read_label(name: str, sample: Struct) -> str:
    return read_field(sample.fields["Labels"], name)


def _sort_by_label(name: str, samples: list[Struct]) -> list[Struct]:
    samples.sort(key=lambda sample: _read_label(name, sample))  # Prometheus sorts in place too.
    return samples


def _run_pattern(kernel: Callable[..., pa.Array], text: str, pattern: str, *options: str) -> Any:
    """Apply one of Arrow's kernels for RE2, which has Go's syntax and does not backtrack."""
    if len(text) * (len(pattern) + sum(map(len, options))) > ALERT_TEMPLATE_PATTERN_WORK_MAX:
        raise Failure("the text is too long for this regular expression")
    announce_pattern(pattern, values := pa.array([text], pa.string()))
    try:
        return kernel(values, pattern, *options)[0].as_py()
    except (pa.ArrowInvalid, UnicodeDecodeError) as error:
        raise Failure(str(error)) from None


def _replace_all(pattern: str, replacement: str, text: str) -> str:
    """Implement ``reReplaceAll``. Go's ``$1`` and ``${name}`` become RE2's numbered references."""
    names = name_groups(pattern)[1]
    numbers = {key: number for number, name in enumerate(names) for key in (name, str(number))}
    pieces = []
    for position, piece in enumerate(REFERENCE.split(replacement)):  # Literal text and references alternate.
        if position % 2 == 0 or piece == "$":
            pieces.append(piece.replace("\\", "\\\\"))
        elif (number := numbers.get(piece.strip("{}"))) is not None:
            if number > 9:
                raise Failure("a reference to a group after the ninth is not supported")
            pieces.append(f"\\{number}")
    return _run_pattern(pc.replace_substring_regex, text, pattern, "".join(pieces))


def _change_case(text: str, change: Callable[[str], str]) -> str:
    """Change each character alone. Go never turns one into several."""
    return "".join(changed if len(changed := change(character)) == 1 else character for character in text)


def _split_address(address: str) -> tuple[str, str]:
    found = _ADDRESS.fullmatch(address)
    return (found[1] or found[2] or "", found[3]) if found else (address, "")


def _strip_domain(address: str) -> str:
    host, port = _split_address(address)
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return host.partition(".")[0] + (port and f":{port}")
    return address


def _parse_duration(text: str) -> float:
    if not (units := text.removeprefix("-")) or (found := _DURATION.fullmatch(units)) is None:
        raise Failure(f'not a valid duration string: "{text}"')
    seconds = sum(int(count) * unit for count, unit in zip(found.groups("0"), _SECONDS.values(), strict=True))
    return round(seconds if units == text else -seconds, 3)


_PAIR: Final = (object, object)
_TEXT: Final = (str,)
FUNCTIONS: Final[Mapping[str, Function]] = {
    "not": Function(lambda value: not value),
    "eq": Function(_equals, _PAIR, takes_more=True),
    "ne": Function(lambda left, right: not _equals(left, right), _PAIR),
    "lt": Function(_is_less, _PAIR),
    "le": Function(lambda left, right: _is_less(left, right) or left == right, _PAIR),
    # Go defines these two by negation, so they are true for NaN.
    "gt": Function(lambda left, right: not _is_less(left, right) and left != right, _PAIR),
    "ge": Function(lambda left, right: not _is_less(left, right), _PAIR),
    "len": Function(_measure),
    "index": Function(_index, takes_more=True),
    "slice": Function(_slice, takes_more=True),
    "print": Function(print_values, (), takes_more=True),
    "println": Function(lambda *values: join_texts(map(print_value, values), " ") + "\n", (), takes_more=True),
    "printf": Function(print_formatted, _TEXT, takes_more=True),
    "html": Function(lambda *values: print_values(*values).translate(_HTML), (), takes_more=True),
    "urlquery": Function(lambda *values: quote_plus(print_values(*values)), (), takes_more=True),
    "urlQueryEscape": Function(quote_plus, _TEXT),
    "safeHtml": Function(str, _TEXT),
    "args": Function(lambda *values: Arguments({f"arg{n}": value for n, value in enumerate(values)}), (), True),
    "first": Function(_take_first, (list,)),
    "label": Function(_read_label, (str, Struct)),
    "value": Function(lambda sample: sample.fields["Value"], (Struct,)),
    "strvalue": Function(lambda sample: _read_label("__value__", sample), (Struct,)),
    "sortByLabel": Function(_sort_by_label, (str, list)),
    "humanize": Function(humanizing.humanize),
    "humanize1024": Function(humanizing.humanize_1024),
    "humanizeDuration": Function(humanizing.humanize_duration),
    "humanizePercentage": Function(humanizing.humanize_percentage),
    "humanizeTimestamp": Function(humanizing.humanize_timestamp),
    "parseDuration": Function(_parse_duration, _TEXT),
    "title": Function(lambda text: _WORD_START.sub(lambda found: _change_case(found[0], str.title), text), _TEXT),
    "toUpper": Function(lambda text: _change_case(text, str.upper), _TEXT),
    "toLower": Function(lambda text: _change_case(text, lambda character: character.lower()[0]), _TEXT),
    "match": Function(
        lambda pattern, text: _run_pattern(pc.match_substring_regex, text, pattern),
        (str, str),
        steps=ALERT_TEMPLATE_PATTERN_STEPS,
    ),
    "reReplaceAll": Function(_replace_all, (str, str, str), steps=ALERT_TEMPLATE_PATTERN_STEPS),
    "stripPort": Function(lambda address: _split_address(address)[0], _TEXT),
    "stripDomain": Function(_strip_domain, _TEXT),
    "graphLink": Function(lambda query: f"/graph?g0.expr={quote_plus(query)}&g0.tab=0", _TEXT),
    "tableLink": Function(lambda query: f"/graph?g0.expr={quote_plus(query)}&g0.tab=1", _TEXT),
}
#: The functions that the expansion implements itself, because they skip arguments or need its context.
SPECIAL_FUNCTIONS: Final = frozenset({"and", "or", "query", "externalURL", "pathPrefix"})


def call_function(name: str, function: Function, arguments: list[Any]) -> Any:
    """Check the arguments of a function, and call it."""
    wanted = len(function.parameters)
    if len(arguments) < wanted or (len(arguments) > wanted and not function.takes_more):
        raise Failure(f"wrong number of args for {name}: want {wanted} got {len(arguments)}")
    for argument, kind in zip(arguments, function.parameters, strict=False):
        if not isinstance(argument, kind):
            raise Failure(f"wrong type for {name}; expected {name_type(kind)}; got {name_type(type(argument))}")
    try:
        return function.run(*arguments)
    except Failure as failure:
        raise Failure(f"error calling {name}: {failure}") from None
