"""Removes HTML tags and decodes entities, as Lucene's ``html_strip`` char filter does.

A single regular expression would take quadratic time on crafted input, because it would search for a closing tag from
every opening script tag.
"""

from __future__ import annotations

import re
from typing import Final

#: The start of a comment, script or style, or a tag that separates words. None of them scans past the next bracket.
_BLOCK_TAGS: Final = re.compile(
    r"<!--|<(script|style)\b[^<>]*>|</?(?:p|br|div|li|ul|ol|h[1-6]|tr|td|th|table|hr|pre)\b[^<>]*>", re.I
)
_ENDS: Final = {
    "": re.compile("-->"),
    "script": re.compile(r"</script\s*>", re.I),
    "style": re.compile(r"</style\s*>", re.I),
}
_TAGS: Final = re.compile(r"</?[A-Za-z!?][^<>]*>")


def _strip_blocks(text: str) -> str:
    """Replace scripts, styles, comments and word-separating tags by newlines, in linear time.

    A script, style or comment that is never closed is not replaced.
    """
    parts: list[str] = []
    done = at = 0
    open_ended: set[str] = set()
    while (found := _BLOCK_TAGS.search(text, at)) is not None:
        at = found.end()
        if found.group(1) is not None or found.group() == "<!--":
            kind = (found.group(1) or "").lower()
            end = None if kind in open_ended else _ENDS[kind].search(text, at)
            if end is None:
                # No later opening tag of this kind can have an end either, so do not search again.
                open_ended.add(kind)
                continue
            at = end.end()
        parts.append(text[done : found.start()])
        done = at
    return "\n".join([*parts, text[done:]])


def strip_html(text: str) -> str:
    """Remove the HTML tags from a string and decode its entities."""
    from html import unescape  # imported late, because it loads a table of 2,000 names

    return unescape(_TAGS.sub("", _strip_blocks(text)))
