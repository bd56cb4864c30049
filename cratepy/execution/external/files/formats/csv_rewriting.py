"""Rewrites CSV text that has comment lines or escape characters as RFC 4180, which the parsers read.

Every line keeps its number: a comment becomes an empty line. An escape character protects a quote, itself, the
delimiter or a line end. Before any other character it is ordinary text, so ``\\N`` and ``C:\\temp`` stay as they are.
"""

from __future__ import annotations

import re

from cratepy import limits
from cratepy.execution.external.files.formats.csv_records import last_line_end


class CsvRewriter:
    """Rewrites one CSV file incrementally.

    ``comment`` is a regular expression for a comment line without its line ending.
    """

    def __init__(self, delimiter: str, *, comment: str | None, escape: str | None) -> None:
        d, e = re.escape(delimiter), re.escape(escape or "")
        spaces = "[" + " \t".replace(delimiter, "") + "]*+"
        escaped = rf"|{e}(?:\r\n|[\s\S])" if escape else ""
        content = rf'(?>[^"{e}]++|""{escaped})*+'
        cell = rf'(?:{spaces}"{content}"{spaces}|(?!{spaces}")(?>[^{d}\r\n{e}]++{escaped})*+)'
        plain = rf'(?:"(?>[^"{e}]++|"")*+"|(?!{spaces}")[^{d}\r\n{e}]*+)'
        comment = comment or "(?!)"
        self._delimiter, self._escape = delimiter, escape
        self._comment = re.compile(comment)
        # Match at most a thousand records at a time, because a running pattern holds the GIL.
        self._unchanged = re.compile(rf"(?>(?!{comment}){plain}(?>{d}{plain})*+(?:\r\n|\n|\r)){{0,1000}}+")
        self._record = re.compile(rf"{cell}(?>{d}{cell})*+(?=[\r\n])")
        self._unfinished = re.compile(rf'(?>{cell}{d})*+(?:{spaces}"{content}|{cell})\Z')
        self._cell = re.compile(rf"{cell}")
        self._protected = re.compile(rf'""|{e}(["{d}\r\n{e}])' if escape else '""')
        self._protected_outside_quotes = re.compile(rf'{e}(["{d}\r\n{e}])')
        self._line = re.compile(r"[^\r\n]*+")
        self._line_end = re.compile(r"\r\n|\n|\r")
        self._held = b""

    def rewrite(self, data: bytes, *, is_last: bool) -> bytes:
        """Append ``data`` and return the complete records as RFC 4180, keeping the remainder for the next call.

        Comments become empty lines, and escape characters are replaced by quoting. A line with wrong quotes is passed
        on unchanged.
        """
        data = self._held + data
        may_wait = not is_last and len(data) <= limits.COPY_LINE_BYTES_MAX
        # Latin-1 has one character for each byte, so the bytes of UTF-8 pass unchanged.
        text = data[: last_line_end(data)].decode("latin-1")
        parts: list[str] = []
        offset = 0
        while offset < len(text):
            if (end := _match_end(self._unchanged, text, offset)) > offset:
                parts.append(text[offset:end])
                offset = end
                continue
            if self._comment.match(text, offset):
                end = _match_end(self._line, text, offset)
                # A CR before the comment and an LF after it must not become one line end.
                parts.append("\r" if text[offset - 1 : offset] in ("\r", "") and text[end] == "\n" else "")
            elif record := self._record.match(text, offset):
                end = record.end()
                parts.append(self._rewrite_record(record.group()))
            elif (may_wait or (offset and not is_last)) and self._unfinished.match(text, offset):
                break
            else:
                # The quotes are wrong. The parser reports that for this line.
                end = _match_end(self._line, text, offset)
                parts.append(text[offset:end])
            offset = _match_end(self._line_end, text, end)
            parts.append(text[end:offset])
        if not text and not may_wait:
            self._held = b""
            return data
        self._held = data[offset:]
        return "".join(parts).encode("latin-1")

    def _rewrite_record(self, record: str) -> str:
        """Return the record with its escape characters replaced by RFC 4180 quoting."""
        if self._escape is None or self._escape not in record:
            return record
        cells, offset = [], 0
        while offset <= len(record):
            end = _match_end(self._cell, record, offset)
            cells.append(self._rewrite_cell(record[offset:end]))
            offset = end + 1
        return self._delimiter.join(cells)

    def _rewrite_cell(self, cell: str) -> str:
        """Return the cell unescaped and quoted as in RFC 4180, or unchanged if it has no escape character."""
        if self._escape is None or self._escape not in cell:
            return cell
        trimmed = cell.strip(" \t")
        if trimmed.startswith('"'):
            value = self._protected.sub(lambda found: found[1] or '"', trimmed[1:-1])
        else:
            value = self._protected_outside_quotes.sub(r"\1", cell)
        return '"' + value.replace('"', '""') + '"'


def _match_end(pattern: re.Pattern[str], text: str, offset: int) -> int:
    """Return the offset at which the pattern's match from ``offset`` ends. The pattern must match."""
    match = pattern.match(text, offset)
    assert match is not None, "the pattern matches wherever it is tried"
    return match.end()
