"""Provides real texts and generated searches, with which text search is compared with PostgreSQL's.

English comes from our manual. The other languages are the translated messages of programs that are installed.
"""

import gettext
import re
from pathlib import Path

_LOCALES = {"german": "de", "french": "fr", "russian": "ru", "spanish": "es"}
_PROGRAMS = ("postgres-15", "psql-15", "coreutils", "dpkg", "apt")


def read_texts(configuration):
    """Return paragraphs in the language of a configuration, or none if no translation is installed."""
    if configuration not in _LOCALES:
        pages = sorted((Path(__file__).parents[2] / "docs").rglob("*.md"))
        return [text for page in pages for text in page.read_text().split("\n\n") if 20 < len(text) < 3_000]
    messages = []
    for program in _PROGRAMS:
        catalog = gettext.translation(program, "/usr/share/locale", [_LOCALES[configuration]], fallback=True)
        messages += [text for key, text in getattr(catalog, "_catalog", {}).items() if key and len(text) > 20]
    return [" ".join(messages[at : at + 4]) for at in range(0, len(messages), 4)]


def generate_query(random, words, depth=3):
    """Return a text in the syntax of ``to_tsquery``, with some of the words."""
    choice = random.random()
    if depth == 0 or choice < 0.25:
        word = random.choice(words)
        if random.random() < 0.15:
            return f"{word[:3]}:*{random.choice(['', 'A', 'bd'])}"
        return word + random.choice(["", "", "", "", ":A", ":BD"])
    if choice < 0.35:
        return "!" + generate_query(random, words, depth - 1)
    operator = random.choice(["&", "&", "|", "|", "<->", "<->", "<2>", "<0>"])
    text = f"{generate_query(random, words, depth - 1)} {operator} {generate_query(random, words, depth - 1)}"
    return f"({text})" if random.random() < 0.5 else text


def generate_search(random, text):
    """Return a function that makes a query and its argument, from a few neighbouring words of a text."""
    runs = text.split()
    start = random.randrange(len(runs))
    runs = runs[start : start + random.randint(1, 6)]
    function = random.choice(["to", "to", "to", "plainto", "phraseto", "websearch_to"]) + "_tsquery"
    if function == "to_tsquery":
        return function, generate_query(random, re.findall(r"[^\W_]+", " ".join(runs)) or ["none"])
    if function == "websearch_to_tsquery":
        runs = [random.choice(["", "", "", "-", '"', "or "]) + run for run in runs]
    return function, " ".join(runs)
