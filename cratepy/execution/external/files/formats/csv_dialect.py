"""Detects the dialect of a CSV file: its delimiter, comment lines, escape character and title lines.

Explicit options of the statement take precedence. The rest is guessed from the beginning of the file, and each guess
that drops a line or a character produces a notice that names the overriding option.

For example, if a query reads the lines ``Sales``, ``city;total`` and ``Rome;5``, ``detect_dialect`` finds the delimiter
``;`` and one *title* line above the header. A row's *width* is its number of cells. The other entry point, ``is_log``,
recognizes files that are not CSV at all.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from itertools import islice
from typing import Final

from cratepy.errors import Fault
from cratepy.execution.external.files.encodings import count_line_ends
from cratepy.execution.external.files.formats.csv_records import Record, parse_records
from cratepy.execution.external.files.formats.csv_rewriting import CsvRewriter
from cratepy.execution.external.files.log_patterns import LOG_LINE
from cratepy.execution.external.files.options import CopyOptions
from cratepy.protocols.log_reader.line_heads import REPLICA_NUMBER, read_head
from cratepy.support.records import dataclass

_DELIMITERS: Final = ",;\t|"
#: Excel names the delimiter in a line above the header.
_DELIMITER_LINE: Final = re.compile('"?sep=([ !#-~\t])"?[,;\t]*(?=[\r\n]|\\Z)')
_HASH_LINE: Final = re.compile(r"(?<![^\r\n])#[^\r\n]*")
_SPACED_COMMENT: Final = r"# [^\r\n]*+"
_NUMBER: Final = re.compile(r"[\d.,:/ -]*\d")
_FENCE: Final = r"```[a-z]*(?=[\r\n])"
_TOTAL: Final = re.compile(r'(?i)\n"?(?:grand )?(?:totals?|sum|summe|gesamt):?"?[,;\t|][^\n]*+\s*+\Z')
#: The end of the notice about a header that may be a line of another kind of text.
DOUBTFUL_HEADER: Final = (
    "does not look like the names of columns, and is taken for the header; say header => false if it is a row, or "
    "format => 'lines' if the file is not CSV"
)
_LOG_LINE: Final = re.compile(LOG_LINE)
#: The lines of MySQL's logs and of W3C's extended format, which CSV would skip as comments or titles.
_LOG_COMMENT: Final = re.compile(
    r"\A(?:#[^\n]*+\n)*?(?:# User@Host: |# Query_time: |#Fields: )|\A[^\n]*started with:\n|\n# User@Host: "
)
_TEXT_AFTER_TIME: Final = re.compile(r"\]|:? [a-z]|-[\w.]++-[A-Z]++-| ++[^\s,;|]++ ++[^\s,;|]| ?\| ++\d{3} \|")
#: Parts of records that are rare in the name of a column: a time of day, a date, an address, a key with its value.
_RECORD_PART: Final = re.compile(r"\d:\d\d:\d\d|\d{4}[-/.]\d\d[-/.]\d\d|\d+(?:\.\d+){3}|\w=\w")
#: The delimiter and the header are found from this many records.
_FIRST_RECORDS: Final = 50


@dataclass(frozen=True, slots=True, kw_only=True)
class CsvDialect:
    """The delimiter, comment syntax and escape character of a CSV file."""

    delimiter: str
    #: The lines above the header that belong to no record.
    lines_above: int
    #: A regular expression for a comment line.
    comment: str | None
    escape: str | None
    notices: tuple[str, ...]

    def make_rewriter(self) -> CsvRewriter | None:
        """Return a rewriter that converts the file to RFC 4180, or None if it needs no conversion."""
        if self.comment is None and self.escape is None:
            return None
        return CsvRewriter(self.delimiter, comment=self.comment, escape=self.escape)


def detect_dialect(
    text: str, first_line: int, options: CopyOptions, *, usual_delimiter: str | None, is_whole_file: bool
) -> CsvDialect:
    """Return the dialect of a file that begins with ``text``, decoded as Latin-1.

    ``usual_delimiter`` is the delimiter from the options, or the one that the file name suggests.
    """
    text = re.sub(r"\r\n?", "\n", text)
    notices: list[str] = []
    lines_above = 0
    delimiter = options.delimiter or (None if options.auto_detect else usual_delimiter)
    if named := _DELIMITER_LINE.match(text):
        delimiter, text, lines_above = delimiter or named[1], text[named.end() :], 1
    comment = None
    if options.comment:
        comment = re.escape(options.comment.encode().decode("latin-1")) + r"[^\r\n]*"
        text = re.sub(f"(?m)^{comment}", "", text)
    elif options.comment is None and text.startswith("```"):
        comment, text = _FENCE, re.sub(f"(?m)^{_FENCE}", "", text)
        notices.append("the backticks of a Markdown code block are skipped; say comment => '' if they are rows")
    without_hashes = _HASH_LINE.sub("", text) if options.comment is None and comment is None and "#" in text else text
    if delimiter is None:
        sample = without_hashes if without_hashes.strip() else text
        delimiter = _choose_delimiter(sample, usual_delimiter) if options.auto_detect else _header_delimiter(sample)
    if without_hashes != text:
        comment, comment_lines = _guess_comments(text, without_hashes, delimiter, options)
        if comment is not None or comment_lines:
            notices.append("lines that begin with # are taken for comments; say comment => '' if they are rows")
            text = "\n" * comment_lines + text.split("\n", comment_lines)[-1]
            text = _rewrite(text, CsvRewriter(delimiter, comment=comment, escape=None))
            lines_above = max(lines_above, comment_lines)
    escape = options.escape if options.escape not in ("", '"') else None
    if options.escape is None and _needs_backslashes(text, delimiter, is_whole_file=is_whole_file):
        escape = "\\"
        notices.append("the backslash is taken for an escape character; say escape => '' if it is ordinary text")
    header_line = first_line
    if options.has_header and (options.auto_detect or (options.table_columns and "auto_detect" not in options.given)):
        if escape is not None:
            text = _rewrite(text, CsvRewriter(delimiter, comment=None, escape=escape))
        named_line = None
        if not options.auto_detect and "skip" not in options.given:
            fixed = delimiter if named else options.delimiter or usual_delimiter
            delimiter, named_line = _find_named_header(text, first_line, delimiter, fixed, options.table_columns)
        rows = _first_rows(text, delimiter, first_line)
        title_lines, header_notices = _find_titles(rows, first_line, options, named_line)
        lines_above, notices = max(lines_above, title_lines), notices + header_notices
        header_line += title_lines
        if is_whole_file and (total := _TOTAL.search(text)):
            line = first_line + text.count("\n", 0, total.start()) + 1
            notices.append(f"line {line} looks like a row of totals, and is read as an ordinary row")
    if options.has_header and "header" not in options.given and not any("header =>" in notice for notice in notices):
        rows = [row for row in _first_rows(text, delimiter, first_line) if row.line >= header_line]
        if rows and _may_be_record(rows, delimiter, is_strict=options.auto_detect):
            notices.append(f"line {rows[0].line} {DOUBTFUL_HEADER}")
    return CsvDialect(
        delimiter=delimiter, lines_above=lines_above, comment=comment, escape=escape, notices=tuple(notices)
    )


def _rewrite(text: str, rewriter: CsvRewriter) -> str:
    """Return a complete CSV text rewritten as RFC 4180."""
    return rewriter.rewrite(text.encode("latin-1"), is_last=True).decode("latin-1")


def _first_rows(text: str, delimiter: str, first_line: int = 1) -> list[Record]:
    """Parse and return the first few non-blank records of the text."""
    rows = (row for row in parse_records(text, delimiter, first_line, is_regular=False) if not row.is_blank)
    return list(islice(rows, _FIRST_RECORDS))


# --- files that are not CSV ------------------------------------------------------------------------------------------


def is_log(text: str) -> bool:
    """Return True if a file that begins with ``text`` is clearly a log, and not CSV.

    That is so if its header would be a line of a log. It is also so if the file is no regular table, and either begins
    with such a line, or would be refused as CSV and has the times or addresses of records in most lines.
    """
    text = re.sub(r"\r\n?", "\n", text).lstrip("\0")
    lines = text.split("\n")
    if _LOG_COMMENT.search(text) or _is_from_containers(lines[:_FIRST_RECORDS]):
        return True
    delimiter = _choose_delimiter(_HASH_LINE.sub("", text), None)
    rows = _first_rows(_HASH_LINE.sub("", text), delimiter)
    if not rows:
        return False
    header = _first_full_row(rows) or rows[0]
    below, width = rows[rows.index(header) + 1 :], len(header.cells)
    log_lines = sum(_is_logged(lines[row.line - 1]) for row in rows)
    is_regular = width > 1 and {len(row.cells) for row in below} == {width} and len(below) >= rows.index(header)
    if _is_logged(lines[header.line - 1]) and (log_lines > 1 or not is_regular):
        return True
    if is_regular:
        return False
    if _is_logged(lines[rows[0].line - 1]) and (width == 1 or not _has_names(header)):
        return True
    is_refused = any(row.error is not None or len(row.cells) > width for row in below)
    if header is not rows[0] or not _has_names(header):
        records = sum(_RECORD_PART.search(lines[row.line - 1]) is not None for row in rows)
        return 2 * log_lines > len(rows) or (is_refused and not _has_names(header) and 2 * records > len(rows))
    return width == 1 and 2 * log_lines > len(rows) and (is_refused or len(header.cells[0].split()) > 2)


def _is_logged(line: str) -> bool:
    """Return True if a line begins as those of a log do, and not with cells that hold a time and a level."""
    if _LOG_LINE.match(line) or line.startswith('{"'):
        return True
    head = read_head(line)
    if head.container or (head.time_end and head.payload.startswith((",", ";"), head.time_end)):
        return False
    if head.time and _TEXT_AFTER_TIME.match(head.payload, head.time_end):
        return True
    before, _, after = head.payload.partition(head.level or "\n")
    return after.startswith((":", "]", "[")) or (bool(before) and after.startswith((" ", "|", "\t", "*")))


def _is_from_containers(lines: Sequence[str]) -> bool:
    """Return True for the output of Docker Compose, in which each line has a container's name and a bar.

    A table with bars differs in that its first row is a header, whose first cell is not like those below it.
    """
    heads = [read_head(line) for line in lines if line.strip()]
    named = [head for head in heads if head.container]
    if 2 * len(named) <= len(heads):
        return False
    first, names = named[0], [head.container or "" for head in named]
    if "|" in next(filter(str.strip, lines)) and heads[0] is not first:
        return False
    is_record = first.time or first.level or first.payload.startswith('{"')
    has_rows = len({head.payload.count("|") for head in named}) == 1 and "|" in first.payload
    return not has_rows and bool(is_record or names[0] in names[1:] or all(map(REPLICA_NUMBER.search, names)))


def _has_names(row: Record) -> bool:
    """Return True if each cell of a row is a plausible name of a column."""
    return row.error is None and not any(
        _RECORD_PART.search(cell) or len(cell.split()) > 4 or re.search(r'[:"]\s|^\s', cell) for cell in row.cells
    )


def _may_be_record(rows: Sequence[Record], delimiter: str, *, is_strict: bool) -> bool:
    """Return True if the first of the rows, which is the header, may be a line of a log or of another text.

    With ``is_strict``, a header that is merely unusual counts too.
    """
    cells = rows[0].cells
    line = delimiter.join(cells)
    if _LOG_LINE.match(line) or not is_strict:
        return _LOG_LINE.match(line) is not None
    if len(cells) > 1:
        return _RECORD_PART.search(line) is not None and not re.fullmatch(r"[^\d=]*", cells[0])
    has_sentences = 2 * sum(len(" ".join(row.cells).split()) > 2 for row in rows[1:]) >= len(rows)
    words = len(line.split())
    return _RECORD_PART.search(line) is not None or words > 2 or ": " in line or (words == 2 and has_sentences)


# --- the delimiter ---------------------------------------------------------------------------------------------------


def _header_delimiter(text: str) -> str:
    """Return the only known delimiter that occurs outside quotes in the first line, or a comma if there are none or
    several.
    """
    line = text.lstrip("\n").split("\n", 1)[0]
    line = re.sub('"[^"]*"', "", line)
    found = [delimiter for delimiter in _DELIMITERS if delimiter in line]
    return found[0] if len(found) == 1 else ","


def _choose_delimiter(text: str, usual: str | None) -> str:
    """Return the delimiter that splits the most rows into the same number of cells, falling back to ``usual`` or a
    comma.
    """
    present = [delimiter for delimiter in dict.fromkeys((usual or "") + _DELIMITERS) if delimiter in text]
    scores = {delimiter: _most_common_width(_first_rows(text, delimiter)) for delimiter in present}
    best = max(scores, key=scores.__getitem__, default=None)
    return best if best is not None and scores[best] > (0, 0) else usual or ","


def _most_common_width(rows: Sequence[Record]) -> tuple[int, int]:
    """Return how many rows have the most common width greater than one, and that width.

    Return (0, 0) if fewer than half of the rows have it and the first row has a single cell.
    """
    widths = Counter(len(row.cells) for row in rows)
    count, width = max(((count, width) for width, count in widths.items() if width > 1), default=(0, 0))
    return (count, width) if count and (2 * count >= len(rows) or len(rows[0].cells) > 1) else (0, 0)


# --- comments --------------------------------------------------------------------------------------------------------


def _guess_comments(text: str, without_hashes: str, delimiter: str, options: CopyOptions) -> tuple[str | None, int]:
    """Return a pattern for the comment lines among the rows (or None), and the number of comment lines above the
    header.

    A value, such as a colour, may also begin with #. A line with as many cells as the other rows is therefore a comment
    only if a space follows the # and there are comments above the header.
    """
    rows = _first_rows(without_hashes, delimiter)
    if not rows:
        return None, 0
    width = _most_common_width(rows)[1] or 1
    above = text.split("\n")[: rows[0].line - 1]
    header_index = _find_hash_header(above, rows, delimiter, width) if options.has_header else None
    if options.has_header:
        above = above[:header_index]
    comment_lines = len(above) if options.has_header and any(line.startswith("#") for line in above) else 0
    has_hash_comments = comment_lines > 0 and header_index is None
    if width == 1 or not (comment_lines or options.auto_detect):
        return (_SPACED_COMMENT if has_hash_comments else None), comment_lines
    d = re.escape(delimiter)
    cell = rf"[^{d}\r\n]*+"
    # A comment has no delimiter, or else begins with "# " or "##" and has neither quotes nor the width of a row.
    pattern = rf'#(?:{cell}|[ #](?!(?:{cell}{d}){{{width - 1}}}{cell}[\r\n])[^"\r\n]*+)(?=[\r\n])'
    if comment_lines:
        return (f"(?:{_SPACED_COMMENT}|{pattern})" if has_hash_comments else pattern), comment_lines
    has_comments = _rewrite(text, CsvRewriter(delimiter, comment=pattern, escape=None)) != text
    return (pattern if has_comments else None), 0


def _find_hash_header(lines: Sequence[str], rows: Sequence[Record], delimiter: str, width: int) -> int | None:
    """Return the index in ``lines`` of a header that starts with #, such as ``#,name`` or ``# x,y``, or None.

    ``lines`` are the lines that precede ``rows``.
    """
    is_first_row_data = _has_numbers(rows[0])
    has_later_numbers = any(map(_has_numbers, rows[1:]))
    found = None
    for index in reversed(range(len(lines))):
        line = lines[index]
        if not line.startswith("#"):
            continue
        cells = _first_rows(line, delimiter)[0].cells or [line]
        has_names = sum(bool(cell.strip()) for cell in cells) >= min(2, width)
        if re.match("#[ #]", line):
            is_sentence = f"{delimiter} " in line or has_later_numbers or width == 1
            fits = found is None and len(cells) == width and (is_first_row_data or not is_sentence)
        else:
            is_sentence = f"{delimiter} " in line and not any(cell.startswith(" ") for cell in rows[0].cells)
            fits = (len(cells) == width and not is_sentence) or is_first_row_data or cells[0] == "#"
        if not (has_names and fits):
            if found is not None or not is_first_row_data:
                break
        else:
            found = index
    return found


# --- escapes ---------------------------------------------------------------------------------------------------------


def _needs_backslashes(text: str, delimiter: str, *, is_whole_file: bool) -> bool:
    """Return True if the text is malformed as RFC 4180, and well-formed with the backslash as its escape character."""
    if '\\"' not in text and f"\\{delimiter}" not in text:
        return False
    rewritten = _rewrite(text, CsvRewriter(delimiter, comment=None, escape="\\"))
    return not _is_well_formed(text, delimiter, is_whole_file=is_whole_file) and _is_well_formed(
        rewritten, delimiter, is_whole_file=is_whole_file
    )


def _is_well_formed(text: str, delimiter: str, *, is_whole_file: bool) -> bool:
    """Return True if all quotes are closed and all rows have the same width, ignoring leading rows with
    a single cell.
    """
    rows: list[Record] = []
    for row in parse_records(text, delimiter, 1, is_regular=False):
        if row.error is not None:
            # The end of the sample may lie inside a quoted cell.
            is_open = row.error.fault is Fault.UNCLOSED_QUOTE
            is_cut = not is_whole_file and is_open and row.line > count_line_ends(text) // 2
            if is_cut:
                break
            return False
        if not row.is_blank:
            rows.append(row)
    widths = [len(row.cells) for row in rows]
    first = next((index for index, width in enumerate(widths) if width > 1), 0)
    return len(set(widths[first:])) <= 1


# --- titles ----------------------------------------------------------------------------------------------------------


def _find_named_header(
    text: str, first_line: int, delimiter: str, fixed_delimiter: str | None, columns: Sequence[str]
) -> tuple[str, int | None]:
    """Return the delimiter, and the line below a title that names the table's columns, or None if there is no title.

    A title names none of them, so that nothing could be loaded into them if it were the header.
    """
    known = {name.lower() for name in columns}

    def count_names(row: Record) -> int:
        return sum(cell.encode("latin-1").decode(errors="replace").strip().lower() in known for cell in row.cells)

    if not any(map(count_names, _first_rows(text, delimiter)[:1])):
        chosen = fixed_delimiter or _choose_delimiter(text, None)
        rows = _first_rows(text, chosen, first_line)
        header = _first_full_row(rows)
        if header is not None and header is not rows[0] and count_names(header):
            return chosen, header.line
    return delimiter, None


def _find_titles(
    rows: Sequence[Record], first_line: int, options: CopyOptions, named_line: int | None
) -> tuple[int, list[str]]:
    """Return the number of title lines above the header, and notices about the header.

    If the option ``skip`` is given, the first of ``rows`` is the header. So it is without ``auto_detect``, unless
    the names of the table's columns were found in ``named_line``.
    """
    header = _first_full_row(rows)
    if header is None:
        return 0, []
    first = rows[0]
    is_first = "skip" in options.given or not (options.auto_detect or header.line == named_line)
    if is_first or (_has_numbers(header) and sum(map(bool, first.cells)) > 1):
        header = first
    notices = []
    if header is not first:
        notices.append(f"line {header.line} is taken for the header; say skip => 0 if the first one is")
    if _has_numbers(header) and "header" not in options.given:
        notices.append(
            f"line {header.line} has numbers and is taken for the header; say header => false if it is a row"
        )
    below = rows[rows.index(header) + 1 :]
    if _is_second_header(below):
        notices.append(
            f"line {below[0].line} has text above a column of numbers, like a second header or a row of units, and is "
            f"read as an ordinary row; say skip => {below[0].line - 1} if it is the header"
        )
    if below and len(header.cells) > 1 and all(cell.startswith(" ") for cell in header.cells[1:]):
        notices.append("a space follows each delimiter of the header; texts keep such spaces, and trim() removes them")
    return header.line - first_line, notices


def _is_second_header(rows: Sequence[Record]) -> bool:
    """Return True if the first row has no numbers, but text where all of the other rows have a number."""
    if len(rows) < 3 or _has_numbers(rows[0]):
        return False
    return any(
        cell.strip() and all(index < len(row.cells) and _NUMBER.fullmatch(row.cells[index]) for row in rows[1:])
        for index, cell in enumerate(rows[0].cells)
    )


def _first_full_row(rows: Sequence[Record]) -> Record | None:
    """Return the first row that is not a title line, or None if there is none.

    A title fills only one cell, or a few out of many.
    """
    filled = [sum(bool(cell.strip()) for cell in row.cells) for row in rows]
    most = min(max(filled, default=0), _most_common_width(rows)[1])
    pairs = zip(rows, filled, strict=True)
    return next(
        (row for row, count in pairs if 2 * count > most or (len(row.cells) >= most and row.cells[-1:] != [""])), None
    )


def _has_numbers(row: Record) -> bool:
    """Return True if any cell of the record is a number."""
    return any(_NUMBER.fullmatch(cell) for cell in row.cells)
