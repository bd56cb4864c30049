"""Finds the ids of a trace and of a span within a line, as in ``ERROR [trace_id=4bf9… span_id=00f0…] declined``."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import compress, count, repeat
from typing import Final

from cratepy.protocols.log_reader.known_logs import LOG_LINE_CHARS_MAX

#: An id of zeros says that there is no trace. One that goes on after a dot is SkyWalking's.
_TRACE: Final = r"(?:0x)?(?!0++\b)(?P<trace>(?>[0-9a-fA-F]{16}){1,2}+)\b(?!\.\d)"
_SPAN: Final = r"(?:0x)?(?!0++\b)(?P<span>[0-9a-fA-F]{16})\b"
#: Loggers for terminals, such as logrus and structlog, color names and values.
_COLORS: Final = r"(?:\x1b\[[\d;]{0,12}m){0,3}"
_ASSIGNMENT: Final = rf"""{_COLORS}\\?["']? ?(?:=>|[=:\[(])[ \t]?{_COLORS}\\?["']?"""
_AFTER_TRACE: Final = (
    # The word begins a name. "parent_trace_id" is another trace, and Datadog's "dd.trace_id" is decimal.
    r"(?i:(?<=\btrace)(?<!\bdd\.trace)(?<!parent.trace)(?<!.dd.:\{.trace)(?<!.dd.: \{.trace)"
    r"|(?<=\boteltrace)|(?<=\botel_trace)|(?<=\b(?:mdc|ctx)_trace)|(?<=\bx_trace)|(?<=\dmtrace))"
    rf"(?:(?i:[-_. ]?id)(?:{_ASSIGNMENT}| )|=|(?P<header>(?i:parent|_?id){_ASSIGNMENT}00-))"
    rf"{_TRACE}(?(header)-{_SPAN})"
)
_SERVICE: Final = r"(?!\d++,|[0-9a-fA-F]{16})[\w.-]*+"
#: Each expression begins with a literal, because Python finds that ten times faster than one of several.
_TRACE_PATTERNS: Final = (
    re.compile(f"race{_AFTER_TRACE}", re.ASCII),
    re.compile(f"RACE{_AFTER_TRACE}", re.ASCII),
    # Spring Boot writes [trace-span], and Sleuth [service,trace,span]. A list of numbers or ids is neither.
    re.compile(rf"\[(?:(?=\w{{32}}[-,/])|{_SERVICE},){_TRACE}[-,/]{_SPAN}(?:,true|,false)?\]", re.ASCII),
)
_NAMED_SPAN: Final = re.compile(
    r"(?:pan|PAN)(?i:(?<=\bspan)(?<!\bdd\.span)(?<!parent.span)|(?<=\botelspan)|(?<=\botel_span)"
    r"|(?<=\b(?:mdc|ctx)_span)|(?<=\bx_span)|(?<=\dmspan))"
    rf"(?:(?i:[-_. ]?id)(?:{_ASSIGNMENT}| )|=){_SPAN}",
    re.ASCII,
)


def find_ids(lines: Sequence[str]) -> dict[int, tuple[str, str | None]]:
    """Return the trace id and the span id, as OTLP would have them, by the indexes of the lines that name a trace."""
    ids: dict[int, tuple[str, str | None]] = {}
    for pattern in _TRACE_PATTERNS:
        matches = list(map(pattern.search, lines, repeat(0), repeat(LOG_LINE_CHARS_MAX)))
        for index, trace in zip(compress(count(), matches), filter(None, matches), strict=True):
            if trace.end() == LOG_LINE_CHARS_MAX:
                continue  # The id may have been cut.
            span = trace if trace["span"] else _NAMED_SPAN.search(trace.string, 0, LOG_LINE_CHARS_MAX)
            ids.setdefault(index, (trace["trace"].lower().zfill(32), span["span"].lower() if span else None))
    return ids
