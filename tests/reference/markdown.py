"""Formats the Markdown elements that the reference pages share."""

import textwrap

GENERATED_NOTICE = "<!-- Written by `make reference`. -->\n"
LINE_LENGTH_MAX = 120


def format_table(names, rows):
    lines = (names, ["---"] * len(names), *rows)
    return "".join("| " + " | ".join(cell.replace("|", "\\|") for cell in line) + " |\n" for line in lines)


def format_paragraph(text):
    return textwrap.fill(text, LINE_LENGTH_MAX, break_long_words=False, break_on_hyphens=False) + "\n"


def format_names(names):
    return ", ".join(f"`{name}`" for name in names)
