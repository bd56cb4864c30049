"""Measures what indexing costs with several kinds of analyzers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from benchmarks.common import Claim
from benchmarks.search.prose import ENGLISH, list_words, write_texts
from benchmarks.search.versions import UNCHANGED, Versions, have_same_rows
from benchmarks.series.servers import WrongData

ROWS: Final = 6_000
AIM: Final = 0.35
#: A load ends early after this many processor seconds of both versions.
_BUDGET_S: Final = 12
_CUSTOM: Final = "body text INDEX USING FULLTEXT WITH (analyzer = '{}')"
#: The title, the definition of the text with its index, the name that MATCH takes, and the aim.
_INDEXES: Final = (
    ("standard", "body text INDEX USING FULLTEXT", "body", UNCHANGED),
    ("english", f"body text INDEX {ENGLISH}", "body", UNCHANGED),
    ("two columns", "body text, INDEX words USING FULLTEXT (name, body) WITH (analyzer = 'english')", "words", AIM),
    ("synonyms", _CUSTOM.format("synonyms"), "body", AIM),
    ("edge n-grams", _CUSTOM.format("beginnings"), "body", AIM),
)


def run(versions: Versions) -> Iterator[Claim]:
    words = list_words()
    rules = [f"{words[rank]}, {words[rank + 100]}" for rank in range(10, 30)]
    for name, settings in (
        ("synonyms", f"type = 'synonym', synonyms = {rules}"),
        ("beginnings", "type = 'edge_ngram', min_gram = 2, max_gram = 9"),
    ):
        versions.sql(f"CREATE ANALYZER {name} (TOKENIZER standard, TOKEN_FILTERS (lowercase, more WITH ({settings})))")
    for name, definition, searched, aim in _INDEXES:
        if versions.options.only not in (title := f"indexing: {name}"):
            continue
        versions.create("indexed", f"id int PRIMARY KEY, name text, {definition}")
        texts = enumerate(write_texts(versions.options.scale(ROWS, least=50)))
        rows = ((key, " ".join(text.split()[-6:]), text) for key, text in texts)
        yield versions.load(title, "indexed", rows, aim=aim, budget_s=_BUDGET_S)
        sql = f"SELECT id FROM indexed WHERE MATCH({searched}, ?)"
        ours, earlier = (server.sql(sql, [words[10]]) for server in versions.both)
        if not ours or not have_same_rows(ours, earlier):
            raise WrongData(f"{title}: the versions find {len(ours)} and {len(earlier)} rows")
        versions.sql("DROP TABLE indexed")
