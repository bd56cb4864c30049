"""Formats the Markdown elements that the reference pages share."""

import re
import textwrap

GENERATED_NOTICE = "<!-- Written by `make reference`. -->\n"
LINE_LENGTH_MAX = 120
#: Stands for a space at which a line must not be broken.
_FIXED_SPACE = "\N{NO-BREAK SPACE}"


def format_table(names, rows):
    lines = (names, ["---"] * len(names), *rows)
    return "".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |\n" for line in lines)


def format_paragraph(text):
    return textwrap.fill(text, LINE_LENGTH_MAX, break_long_words=False, break_on_hyphens=False) + "\n"


def format_list(items, depth=0):
    return "".join(_format_item(item, "  " * depth) for item in items)


def _format_item(text, indent):
    text = re.sub(r"`[^`]+`", _protect_code, text)
    wrapped = textwrap.fill(
        text,
        LINE_LENGTH_MAX,
        initial_indent=f"{indent}- ",
        subsequent_indent=f"{indent}  ",
        break_long_words=False,
        break_on_hyphens=False,
    )
    return wrapped.replace(_FIXED_SPACE, " ") + "\n"


def _protect_code(found):
    """Keep a code span on one line, because an operator such as ``>`` at the start of a line would be markup.

    A span that fills most of a line may be broken after its commas.
    """
    code = found.group().replace(" ", _FIXED_SPACE)
    return code.replace(f",{_FIXED_SPACE}", ", ") if len(code) > LINE_LENGTH_MAX - 10 else code


def format_names(names):
    return ", ".join(f"`{name}`" for name in names)
