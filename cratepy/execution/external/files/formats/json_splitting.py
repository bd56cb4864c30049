"""Splits a JSON file into rows, regardless of where its lines break.

The rows are the top-level objects and the elements of top-level arrays. They may be pretty-printed, share a line, or be
one per line (JSON Lines). Only the current incomplete row is held in memory. A malformed row loses only its own lines,
and reading resumes where the next row clearly begins.

For example, ``[{"a": 1}, {"a": 2}]`` gives the rows ``{"a": 1}`` and ``{"a": 2}``. Start at ``JsonSplitter.split``.
"""

from __future__ import annotations

import json
import re
from dataclasses import field
from typing import Final

import msgspec
import numpy as np

from cratepy.errors import BadCopyFileFormat
from cratepy.execution.external.files.encodings import ENDS_TOO_EARLY, count_line_ends
from cratepy.execution.external.files.formats.csv_records import last_line_end
from cratepy.support.decoders import make_json_decoder
from cratepy.support.records import dataclass

#: White space, the record separator of RFC 7464, Ctrl-Z, and the byte-order mark of a file that was appended.
_SPACE: Final = re.compile(r"(?>[ \t\r\n\x1a\x1e]++|\xef\xbb\xbf)*+")
_LINE_END: Final = re.compile(r"[\r\n]")
#: An array of rows starts with an object, is empty, or has its bracket at the end of a line. ``[INFO] started`` does
#: not match.
_ROW_ARRAY: Final = re.compile(r"\[[ \t\[]*+(?:[{\]\r\n]|(\Z))")
#: The text that may follow a row on its line. The group matches if the text ends too early to decide.
_AFTER_ROW: Final = re.compile(r"[ \t\x1a\x1e]*+(?:\xef\xbb\xbf)?(?:,[ \t]*+)?(?:[\r\n{]|((?:\xef\xbb?)?\Z))")
_AFTER_ELEMENT: Final = re.compile(r"[ \t]*+(?:[\r\n{,\]]|(\Z))")
_OPENS_ALONE: Final = re.compile(r"\{[ \t]*+[\r\n]")
#: A line at which reading may resume after a malformed row, with the last character of the preceding line.
_RESUMPTION: Final = re.compile(r"([^\r\n \t])[ \t]*+[\r\n](?>[ \t]*+[\r\n])*+([ \t]*+)(?=[{\[\]])")
_NOT_JSON: Final = "JSON parser error: JSON has no comments or Markdown backticks; ignore_errors skips such lines"
#: Only the end of a value is wanted, so numbers are not converted.
_DECODER: Final = json.JSONDecoder(parse_float=len, parse_int=len)
_RAW_DECODER: Final = make_json_decoder(msgspec.Raw)
_WINDOW_CHARACTERS_MIN: Final = 1024
#: The decoder reports a truncated literal or escape sequence at its start, at most this many characters before the end.
_CUT_TOKEN_CHARACTERS: Final = 16


@dataclass(slots=True)
class JsonRows:
    """JSON rows with their line breaks removed, and the line of the file on which each begins."""

    texts: list[str] = field(default_factory=list)
    lines: list[int] = field(default_factory=list)
    #: The error messages of malformed rows, by row index, where the row's text alone would not explain the error.
    faults: dict[int, str] = field(default_factory=dict)
    #: The number of input bytes consumed.
    end: int = 0
    #: The error that prevents reading the rest of the file, if any.
    failure: BadCopyFileFormat | None = None

    def join(self) -> bytes:
        """Return the rows as JSON Lines."""
        return "\n".join((*self.texts, "")).encode("latin-1")


class _Incomplete(Exception):
    """Raised internally when more of the file is needed to continue."""


@dataclass(frozen=True, slots=True)
class _Fault:
    """An error in JSON text, and the offset at which it was found."""

    message: str
    offset: int


class JsonSplitter:
    """Splits one JSON file into rows incrementally.

    Each call receives the text from where the previous call stopped.
    """

    def __init__(self) -> None:
        self._open_arrays = 0
        self._has_commas = False
        #: The indentation of the current line, and whether the next text begins a line.
        self._indent = 0
        self._begins_line = True
        self._window = _WINDOW_CHARACTERS_MIN

    @property
    def is_in_array(self) -> bool:
        """Return True if the splitter is inside an array whose elements are rows."""
        return self._open_arrays > 0

    def find_json_lines_end(self, data: bytes, *, is_last: bool) -> int:
        """Return the length of the prefix of ``data`` that is already JSON Lines and needs no splitting, or 0 if there
        is none.

        This relies on the fact that in valid JSON an opening brace follows a closing one only at the top level.
        """
        if self._open_arrays or self._indent or not data.startswith(b"{"):
            return 0
        octets = np.frombuffer(data, dtype=np.uint8)
        last_line = data[data.rfind(b"\n", 0, -1) + 1 :]
        is_whole = is_last or (last_line.endswith(b"\n") and _is_json(last_line))
        ends = np.flatnonzero(octets[: len(data) if is_whole else -1] == ord("\n"))
        if not len(ends):
            return 0
        is_crlf = octets[ends - 1] == ord("\r")
        if not (octets[ends - 1 - is_crlf] == ord("}")).all():
            return 0
        if not (octets[(ends[:-1] if is_whole else ends) + 1] == ord("{")).all():
            return 0
        end = int(ends[-1]) + 1
        has_lone_cr = b"\r" in data and np.count_nonzero(octets[:end] == ord("\r")) != np.count_nonzero(is_crlf)
        return 0 if has_lone_cr else end

    def split(self, data: bytes, first_line: int, *, is_last: bool) -> JsonRows:
        """Return the rows that are complete in ``data``, and the offset at which the next call must resume.

        An error that ends the file is stored in the result's ``failure``, not raised. The last piece of a file must end
        with a line ending.
        """
        # Latin-1 has one character for each byte, so the bytes of UTF-8 pass unchanged.
        text, rows, line = data.decode("latin-1"), JsonRows(), first_line
        tries_bulk = True
        try:
            while (offset := self._skip_space(text, rows.end)) < len(text):
                line += count_line_ends(text[rows.end : offset])
                rows.end, self._begins_line = offset, False
                if self._take_punctuation(text, offset, is_last=is_last):
                    rows.end += 1
                elif tries_bulk and self._open_arrays and (listed := _split_one_per_line_elements(text, offset)):
                    rows.end, texts = listed
                    rows.texts += texts
                    rows.lines += range(line, line + len(texts))
                    line += len(texts) - 1
                else:
                    tries_bulk = False
                    rows.end = self._take_row(text, offset, line, rows, is_last=is_last)
                    line += count_line_ends(text[offset : rows.end])
            if line_start := last_line_end(data[rows.end :]):
                line += count_line_ends(text[rows.end :])
                rows.end += line_start
                self._indent, self._begins_line = 0, True
        except _Incomplete:
            return rows
        except BadCopyFileFormat as error:
            rows.failure = error
            return rows
        if is_last and self._open_arrays:
            rows.failure = BadCopyFileFormat(f"{ENDS_TOO_EARLY}: its array does not close, in line {line - 1}")
        return rows

    def _skip_space(self, text: str, offset: int) -> int:
        """Return the offset of the next token, and record the indentation of its line."""
        match = _SPACE.match(text, offset)
        assert match is not None, "the pattern also matches the empty string"
        space = match.group()
        last_break = max(space.rfind("\n"), space.rfind("\r"))
        if last_break >= 0 or self._begins_line:
            self._indent = len(space) - last_break - 1
        return match.end()

    def _take_punctuation(self, text: str, offset: int, *, is_last: bool) -> bool:
        """Return True if the character at ``offset`` is a comma between rows or a bracket around them.

        If so, update the nesting state. Raise `_Incomplete` if more text is needed to tell.
        """
        character = text[offset]
        if character == ",":
            self._has_commas = True
            return True
        if character == "]" and self._open_arrays:
            self._open_arrays -= 1
            return True
        if character == "[" and (found := _ROW_ARRAY.match(text, offset)):
            if found[1] is not None and not is_last:
                raise _Incomplete
            self._open_arrays += 1
            self._indent += 1
            return True
        return False

    def _take_row(self, text: str, offset: int, line: int, rows: JsonRows, *, is_last: bool) -> int:
        """Append the row that begins at ``offset`` to ``rows``, even if it is malformed, and return its end offset.

        Raise `_Incomplete` if more text is needed, and BadCopyFileFormat if a malformed row in an array, or a
        pretty-printed one, takes up the rest of the file.
        """
        is_object = text[offset] == "{"
        end = (
            self._find_value_end(text, offset, is_last=is_last)
            if is_object or self._open_arrays
            else _Fault("", offset)
        )
        if isinstance(end, int):
            after = (_AFTER_ELEMENT if self._open_arrays else _AFTER_ROW).match(text, end)
            if after is None:
                end = _Fault("Unexpected text after the value", end)
            elif after[1] is not None and not is_last:
                raise _Incomplete
        if isinstance(end, _Fault):
            fault = end
            cause = f"JSON parser error: {fault.message}, in line {line + count_line_ends(text[offset : fault.offset])}"
            line_end = _LINE_END.search(text, offset)
            if line_end is None:
                raise _Incomplete
            end = self._find_resumption(text, offset, is_last=is_last) if is_object else line_end.start()
            if end == len(text) and (self._open_arrays or _OPENS_ALONE.match(text, offset)):
                raise BadCopyFileFormat(cause)
            if text.startswith(("//", "/*", "#", "```"), offset):
                rows.faults[len(rows.texts)] = _NOT_JSON
            elif more_lines := count_line_ends(text[offset:end].rstrip()):
                rows.faults[len(rows.texts)] = f"{cause}; lines {line} to {line + more_lines} are left out"
            elif self._open_arrays:
                rows.faults[len(rows.texts)] = f"{cause}; the remainder of the line is left out"
        # "?" is not JSON, so the parser fails on that row and reports its message from ``faults``.
        is_faulty = len(rows.texts) in rows.faults
        rows.texts.append("?" if is_faulty else text[offset:end].replace("\n", "").replace("\r", ""))
        rows.lines.append(line)
        return end

    def _find_value_end(self, text: str, offset: int, *, is_last: bool) -> int | _Fault:
        """Return the end offset of the JSON value that begins at ``offset``, or the syntax error in it.

        Raise `_Incomplete` if more text is needed. The decoder gets only a window of the text, because the cost of an
        error grows with the size of its input.
        """
        size = self._window
        while True:
            window = text[offset : offset + size]
            is_all = offset + size >= len(text)
            try:
                length = _DECODER.raw_decode(window)[1]
            except RecursionError:
                return _Fault("the values are nested too deeply", offset)
            except json.JSONDecodeError as error:
                may_be_cut = error.pos >= len(window) - _CUT_TOKEN_CHARACTERS or error.msg.startswith("Unterminated")
                if not may_be_cut or (is_all and is_last):
                    return _Fault(error.msg.removesuffix(" at"), offset + error.pos)
                if is_all:
                    raise _Incomplete from None
            else:
                if length < len(window) - _CUT_TOKEN_CHARACTERS or (is_all and (is_last or window[0] == "{")):
                    self._window = max(_WINDOW_CHARACTERS_MIN, 2 * length)
                    return offset + length
                if is_all:
                    raise _Incomplete
            size *= 4

    def _find_resumption(self, text: str, offset: int, *, is_last: bool) -> int:
        """Return the end offset of the malformed object at ``offset``, without mistaking an object nested in it for the
        next row.
        """
        is_pretty = _OPENS_ALONE.match(text, offset) is not None
        while found := _RESUMPTION.search(text, offset):
            offset = found.end()
            if _LINE_END.search(text, offset) is None:
                raise _Incomplete
            # Group 1 is the last character before this line, and group 2 is the line's indentation.
            if len(found[2]) > self._indent:
                continue
            if text[offset] == "]":
                is_next = self._open_arrays > 0 and (len(found[2]) < self._indent or not is_pretty)
            elif found[1] == "}":
                is_next = True
            elif text[offset] == "[" or is_pretty != (_OPENS_ALONE.match(text, offset) is not None):
                is_next = False
            elif self._open_arrays or self._has_commas:
                is_next = found[1] != "["
            else:
                is_next = not self._is_nested(text, offset, is_last=is_last)
            if is_next:
                return found.end(1)
        if not is_last:
            raise _Incomplete
        return len(text)

    def _is_nested(self, text: str, offset: int, *, is_last: bool) -> bool:
        """Return True if the object at ``offset`` is nested in another value, because a comma or a closing bracket
        follows it.
        """
        end = self._find_value_end(text, offset, is_last=is_last)
        if isinstance(end, _Fault):
            return False
        match = _SPACE.match(text, end)
        assert match is not None, "the pattern also matches the empty string"
        if match.end() == len(text) and not is_last:
            raise _Incomplete
        return text.startswith((",", "]", "}"), match.end())


def _split_one_per_line_elements(text: str, offset: int) -> tuple[int, list[str]] | None:
    """Return the end offset and the texts of a run of array elements written one per line, or None if the layout
    differs.

    Many programs write arrays this way, and validating them in one call is much faster than one by one.
    """
    end = max(text.rfind("},\n", offset), text.rfind("},\r\n", offset)) + 1
    if end <= offset:
        return None
    block = text[offset:end].replace("\r\n", "\n")
    count = block.count("\n") + 1
    if block.count("},\n") != count - 1 or "\r" in block:
        return None
    # A value that spans two lines is malformed without the comma between them.
    block = block.replace("},\n", "}\n")
    try:
        found = _RAW_DECODER.decode_lines(block.encode("latin-1"))
    except msgspec.DecodeError, RecursionError:
        return None
    return (end, [line.lstrip(" \t") for line in block.split("\n")]) if len(found) == count else None


def _is_json(line: bytes) -> bool:
    try:
        _RAW_DECODER.decode(line)
    except msgspec.DecodeError, RecursionError:
        return False
    return True
