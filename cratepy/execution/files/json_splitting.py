"""Finds the rows of a JSON file wherever its lines break.

The rows are the objects at the top level of the file, and the elements of the arrays there. They may be
pretty-printed, follow each other on one line, or stand one on each line (JSON Lines). Only an incomplete row is held
in memory. A malformed row costs its own lines, and reading goes on where the next row clearly begins.
"""

from __future__ import annotations

import json
import re
from dataclasses import field
from typing import Final

import msgspec
import numpy as np

from cratepy.errors import BadCopyFileFormat
from cratepy.execution.files.encodings import ENDS_TOO_EARLY, line_ends
from cratepy.execution.files.records import last_line_end
from cratepy.records import dataclass

#: White space, the record separator of RFC 7464, Ctrl-Z, and the byte-order mark of a file that was appended.
_SPACE: Final = re.compile(r"(?:[ \t\r\n\x1a\x1e]++|\xef\xbb\xbf)*+")
_LINE_END: Final = re.compile(r"[\r\n]")
#: An array of rows begins with an object or is empty, or its bracket ends the line. ``[INFO] started`` is none.
_ROW_ARRAY: Final = re.compile(r"\[[ \t\[]*+(?:[{\]\r\n]|(\Z))")
#: What may follow a row on its line. The group matches if the text ends too early to tell.
_AFTER_ROW: Final = re.compile(r"[ \t\x1a\x1e]*+(?:\xef\xbb\xbf)?(?:,[ \t]*+)?(?:[\r\n{]|((?:\xef\xbb?)?\Z))")
_AFTER_ELEMENT: Final = re.compile(r"[ \t]*+(?:[\r\n{,\]]|(\Z))")
_OPENS_ALONE: Final = re.compile(r"\{[ \t]*+[\r\n]")
#: A line at which reading may go on after a malformed row, with the character that ends the line before it.
_RESUMPTION: Final = re.compile(r"([^\r\n \t])[ \t]*+[\r\n](?:[ \t]*+[\r\n])*+([ \t]*+)(?=[{\[\]])")
_NOT_JSON: Final = "JSON parser error: JSON has no comments or Markdown backticks; ignore_errors skips such lines"
#: Only the end of a value is wanted, so numbers are not converted.
_DECODER: Final = json.JSONDecoder(parse_float=len, parse_int=len)
_RAW_DECODER: Final = msgspec.json.Decoder(msgspec.Raw)
_WINDOW_CHARACTERS_MIN: Final = 1024
#: The decoder reports a cut literal or escape sequence at its start, at most so far before the end.
_CUT_TOKEN_CHARACTERS: Final = 16


@dataclass(slots=True)
class JsonRows:
    """Rows without line breaks, and the line of the file in which each begins."""

    texts: list[str] = field(default_factory=list)
    lines: list[int] = field(default_factory=list)
    #: Why a row is malformed, by its index, if its text alone would not tell.
    faults: dict[int, str] = field(default_factory=dict)
    #: The number of bytes that the rows took.
    end: int = 0
    #: Why the remainder of the file cannot be read.
    failure: BadCopyFileFormat | None = None

    def join(self) -> bytes:
        """Return the rows as JSON Lines."""
        return "\n".join((*self.texts, "")).encode("latin-1")


class _Incomplete(Exception):
    """More of the file is needed."""


@dataclass(frozen=True, slots=True)
class _Fault:
    message: str
    place: int


class JsonSplitter:
    """Splits one file. Each call is given the text from where the call before it stopped."""

    def __init__(self) -> None:
        self._open_arrays = 0
        self._has_commas = False
        #: The indentation of the current line, and whether the next text begins a line.
        self._indent = 0
        self._begins_line = True
        self._window = _WINDOW_CHARACTERS_MIN

    @property
    def is_in_array(self) -> bool:
        return self._open_arrays > 0

    def find_json_lines_end(self, data: bytes, *, is_last: bool) -> int:
        """Return the end of the text's JSON Lines, which need no splitting; 0 if the text is anything else.

        In valid JSON an opening brace follows a closing one only at the top level.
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
        """Return the rows that are complete in ``data``. The last text of a file has to end with a line end."""
        # Latin-1 has one character for each byte, so the bytes of UTF-8 pass unchanged.
        text, rows, line = data.decode("latin-1"), JsonRows(), first_line
        may_be_listed = True
        try:
            while (place := self._skip_space(text, rows.end)) < len(text):
                line += line_ends(text[rows.end : place])
                rows.end, self._begins_line = place, False
                if self._take_punctuation(text, place, is_last=is_last):
                    rows.end += 1
                elif may_be_listed and self._open_arrays and (listed := _find_listed_lines(text, place)):
                    rows.end, texts = listed
                    rows.texts += texts
                    rows.lines += range(line, line + len(texts))
                    line += len(texts) - 1
                else:
                    may_be_listed = False
                    rows.end = self._take_row(text, place, line, rows, is_last=is_last)
                    line += line_ends(text[place : rows.end])
            if line_start := last_line_end(data[rows.end :]):
                line += line_ends(text[rows.end :])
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

    def _skip_space(self, text: str, place: int) -> int:
        """Return the place of the next token. Keeps track of the indentation of its line."""
        match = _SPACE.match(text, place)
        assert match is not None, "no space is a match"
        space = match.group()
        last_break = max(space.rfind("\n"), space.rfind("\r"))
        if last_break >= 0 or self._begins_line:
            self._indent = len(space) - last_break - 1
        return match.end()

    def _take_punctuation(self, text: str, place: int, *, is_last: bool) -> bool:
        """Return True if the character is a comma between rows or a bracket around them."""
        character = text[place]
        if character == ",":
            self._has_commas = True
            return True
        if character == "]" and self._open_arrays:
            self._open_arrays -= 1
            return True
        if character == "[" and (found := _ROW_ARRAY.match(text, place)):
            if found[1] is not None and not is_last:
                raise _Incomplete
            self._open_arrays += 1
            self._indent += 1
            return True
        return False

    def _take_row(self, text: str, place: int, line: int, rows: JsonRows, *, is_last: bool) -> int:
        """Add the row that begins at ``place``, well-formed or not, and return its end."""
        is_object = text[place] == "{"
        end = self._decode(text, place, is_last=is_last) if is_object or self._open_arrays else _Fault("", place)
        if isinstance(end, int):
            after = (_AFTER_ELEMENT if self._open_arrays else _AFTER_ROW).match(text, end)
            if after is None:
                end = _Fault("Unexpected text after the value", end)
            elif after[1] is not None and not is_last:
                raise _Incomplete
        if isinstance(end, _Fault):
            fault = end
            cause = f"JSON parser error: {fault.message}, in line {line + line_ends(text[place : fault.place])}"
            line_end = _LINE_END.search(text, place)
            if line_end is None:
                raise _Incomplete
            end = self._find_resumption(text, place, is_last=is_last) if is_object else line_end.start()
            if end == len(text) and (self._open_arrays or _OPENS_ALONE.match(text, place)):
                raise BadCopyFileFormat(cause)
            if text.startswith(("//", "/*", "#", "```"), place):
                rows.faults[len(rows.texts)] = _NOT_JSON
            elif more_lines := line_ends(text[place:end].rstrip()):
                rows.faults[len(rows.texts)] = f"{cause}; lines {line} to {line + more_lines} are left out"
            elif self._open_arrays:
                rows.faults[len(rows.texts)] = f"{cause}; the remainder of the line is left out"
        is_faulty = len(rows.texts) in rows.faults
        rows.texts.append("?" if is_faulty else text[place:end].replace("\n", "").replace("\r", ""))
        rows.lines.append(line)
        return end

    def _decode(self, text: str, place: int, *, is_last: bool) -> int | _Fault:
        """Return the end of the value that begins at ``place``, or what is wrong with it.

        The decoder gets a window of the text, because the cost of an error grows with the text that it was given.
        """
        size = self._window
        while True:
            window = text[place : place + size]
            is_all = place + size >= len(text)
            try:
                length = _DECODER.raw_decode(window)[1]
            except RecursionError:
                return _Fault("the values are nested too deeply", place)
            except json.JSONDecodeError as error:
                may_be_cut = error.pos >= len(window) - _CUT_TOKEN_CHARACTERS or error.msg.startswith("Unterminated")
                if not may_be_cut or (is_all and is_last):
                    return _Fault(error.msg.removesuffix(" at"), place + error.pos)
                if is_all:
                    raise _Incomplete from None
            else:
                if length < len(window) - _CUT_TOKEN_CHARACTERS or (is_all and (is_last or window[0] == "{")):
                    self._window = max(_WINDOW_CHARACTERS_MIN, 2 * length)
                    return place + length
                if is_all:
                    raise _Incomplete
            size *= 4

    def _find_resumption(self, text: str, place: int, *, is_last: bool) -> int:
        """Return where the malformed object at ``place`` ends. An object nested in it must not be taken for a row."""
        is_pretty = _OPENS_ALONE.match(text, place) is not None
        while found := _RESUMPTION.search(text, place):
            place = found.end()
            if _LINE_END.search(text, place) is None:
                raise _Incomplete
            if len(found[2]) > self._indent:
                continue
            if text[place] == "]":
                is_next = self._open_arrays > 0 and (len(found[2]) < self._indent or not is_pretty)
            elif found[1] == "}":
                is_next = True
            elif text[place] == "[" or is_pretty != (_OPENS_ALONE.match(text, place) is not None):
                is_next = False
            elif self._open_arrays or self._has_commas:
                is_next = found[1] != "["
            else:
                is_next = not self._is_nested(text, place, is_last=is_last)
            if is_next:
                return found.end(1)
        if not is_last:
            raise _Incomplete
        return len(text)

    def _is_nested(self, text: str, place: int, *, is_last: bool) -> bool:
        """Return True if a comma or a closing bracket follows the object at ``place``."""
        end = self._decode(text, place, is_last=is_last)
        if isinstance(end, _Fault):
            return False
        match = _SPACE.match(text, end)
        assert match is not None, "no space is a match"
        if match.end() == len(text) and not is_last:
            raise _Incomplete
        return text.startswith((",", "]", "}"), match.end())


def _find_listed_lines(text: str, place: int) -> tuple[int, list[str]] | None:
    """Return the end and the texts of array elements that each take one line, if all up to the last such line do.

    Many programs write arrays this way, and checking them in one call is much faster than one by one.
    """
    end = max(text.rfind("},\n", place), text.rfind("},\r\n", place)) + 1
    if end <= place:
        return None
    block = text[place:end].replace("\r\n", "\n")
    count = block.count("\n") + 1
    if block.count("},\n") != count - 1 or "\r" in block:
        return None
    # A value that spans two lines is malformed without the comma between them.
    block = block.replace("},\n", "}\n")
    try:
        found = _RAW_DECODER.decode_lines(block.encode("latin-1"))
    except (msgspec.DecodeError, RecursionError):
        return None
    return (end, [line.lstrip(" \t") for line in block.split("\n")]) if len(found) == count else None


def _is_json(line: bytes) -> bool:
    try:
        _RAW_DECODER.decode(line)
    except (msgspec.DecodeError, RecursionError):
        return False
    return True
