"""Prints values as Go's package ``fmt`` does, including its markers for a verb that does not fit its argument."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from cratepy.functions.templates.values import Failure, check_length, name_type

#: The flags, width, precision, number of the argument and verb, as in ``%-8.2[1]f``.
_DIRECTIVE: Final = re.compile(r"%([-+# 0]*+)([0-9]{0,7})(?:\.([0-9]{0,7}))?(?:\[([1-9][0-9]{0,3})\])?(.?)", re.DOTALL)
_UNSUPPORTED_VERBS: Final = frozenset("*[cpOU0123456789")
_ESCAPES: Final = dict(zip('\a\b\f\n\r\t\v\\"', 'abfnrtv\\"', strict=True))


class _Directive(NamedTuple):
    verb: str = "v"
    flags: str = ""
    width: int = 0
    precision: int | None = None


def join_texts(texts: Iterable[str], separator: str = "") -> str:
    """Join strings, and stop as soon as the result is too long."""
    kept, length = [], 0
    for text in texts:
        check_length(length := length + len(text) + len(separator))
        kept.append(text)
    return separator.join(kept)


def print_value(value: Any) -> str:
    """Return what ``%v`` prints."""
    return value if isinstance(value, str) else _format(value, _Directive())


def print_values(*values: Any) -> str:
    """Print values with a space between any two that are not strings."""
    return join_texts(
        ("" if isinstance(value, str) or isinstance(before, str) else " ") + print_value(value)
        for before, value in zip(("", *values), values, strict=False)
    )


def check_format(text: str) -> None:
    """Raise Failure if a format has a directive that is not supported."""
    for found in _DIRECTIVE.finditer(text):
        if found[5] in _UNSUPPORTED_VERBS or "#" in found[1]:
            raise Failure(f"the format {found[0]} is not supported")


def print_formatted(text: str, *values: Any) -> str:
    """Implement ``printf``."""
    check_format(text)
    return join_texts(_fill_format(text, values))


def _fill_format(text: str, values: Sequence[Any]) -> Iterator[str]:
    end = used = 0
    is_reordered = False
    for found in _DIRECTIVE.finditer(text):
        yield text[end : found.start()]
        end = found.end()
        flags, width, precision, index, verb = found.groups()
        is_reordered |= bool(index)
        if verb in ("", "%"):
            yield verb or "%!(NOVERB)"
        elif (position := int(index) - 1 if index else used) >= len(values):
            yield f"%!{verb}({'BADINDEX' if index else 'MISSING'})"
        else:
            check_length(max(int(width or 0), digits := int(precision or 0)))
            flags = flags.replace("+", "") if verb == "v" else flags
            directive = _Directive(verb, flags, int(width or 0), None if precision is None else digits)
            yield _format(values[position], directive)
            used = position + 1
    yield text[end:]
    if used < len(values) and not is_reordered:
        yield f"%!(EXTRA {join_texts((_describe(value, _Directive()) for value in values[used:]), ', ')})"


def _describe(value: Any, directive: _Directive) -> str:
    return "<nil>" if value is None else f"{name_type(type(value))}={_format(value, directive._replace(verb='v'))}"


def _format(value: Any, directive: _Directive) -> str:
    verb, kind = directive.verb, type(value)
    if verb == "T":
        return _pad(name_type(kind), directive)
    if kind is dict:
        pairs = (f"{_format(key, directive)}:{_format(value[key], directive)}" for key in sorted(value))
        return f"map[{join_texts(pairs, ' ')}]"
    if kind is str and verb in "vsq":
        text = value[: directive.precision]
        return _pad(_quote(text, is_ascii="+" in directive.flags) if verb == "q" else text, directive)
    if kind is str and verb in "xX":
        encoded = value.encode()[: directive.precision]
        text = encoded.hex(" ") if " " in directive.flags else encoded.hex()
        return _pad(text.upper() if verb == "X" else text, directive)
    if kind is bool and verb in "vt":
        return _pad(str(value).lower(), directive)
    if kind is int and verb in "vdboxX":
        digits = format(abs(value), verb.replace("v", "d")) if value or directive.precision != 0 else ""
        digits = digits.zfill(directive.precision or 0)
        return _pad_number(digits, directive, is_negative=value < 0, takes_zeros=directive.precision is None)
    if kind is float and verb in "veEfFgG":
        return _format_float(value, directive)
    if value is None and verb == "v":
        return _pad("<nil>", directive)
    if value is None or kind in (str, bool) or (kind is int and verb != "q") or (kind is float and verb not in "bxX"):
        return f"%!{verb}({_describe(value, directive)})"  # Go rejects these too: %d of "a" is %!d(string=a).
    raise Failure(f"printing a {name_type(kind)} with %{verb} is not supported")


def _format_float(value: float, directive: _Directive) -> str:
    if math.isnan(value):
        return _pad_number("NaN", directive, is_negative=False, takes_zeros=False)
    if math.isinf(value):
        signed = directive if " " in directive.flags else directive._replace(flags=directive.flags + "+")
        return _pad_number("Inf", signed, is_negative=value < 0, takes_zeros=False)
    verb = directive.verb.replace("v", "g")
    if directive.precision is not None or verb not in "gG":
        digits = format(abs(value), f".{6 if directive.precision is None else directive.precision}{verb}")
    else:
        digits = _format_shortest(abs(value), verb)
    return _pad_number(digits, directive, is_negative=math.copysign(1, value) < 0, takes_zeros=True)


def _format_shortest(value: float, verb: str) -> str:
    """Print the fewest digits that identify a float: 0.0001 and 100000, but 1e-05 and 1e+06."""
    shortest = Decimal(repr(value)).normalize()
    exponent = shortest.adjusted()
    if -4 <= exponent < 6:
        return format(shortest, "f")
    return f"{shortest.scaleb(-exponent):f}{'E' if verb == 'G' else 'e'}{exponent:+03d}"


def _pad_number(digits: str, directive: _Directive, *, is_negative: bool, takes_zeros: bool) -> str:
    flags = directive.flags
    sign = "-" if is_negative else "+" if "+" in flags else " " if " " in flags else ""
    if takes_zeros and "0" in flags and "-" not in flags:
        digits = digits.rjust(directive.width - len(sign), "0")
    return _pad(sign + digits, directive._replace(flags=flags.replace("0", "")))


def _pad(text: str, directive: _Directive) -> str:
    if "-" in directive.flags:
        return text.ljust(directive.width)
    return text.rjust(directive.width, "0" if "0" in directive.flags else " ")


def _quote(text: str, *, is_ascii: bool) -> str:
    def escape(character: str) -> str:
        if character in _ESCAPES:
            return "\\" + _ESCAPES[character]
        if character.isprintable() and (character.isascii() or not is_ascii):
            return character
        code = ord(character)
        return f"\\x{code:02x}" if code < 0x80 else f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"

    return f'"{"".join(map(escape, text))}"'
