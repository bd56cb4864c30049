"""Measures the searches of a catalogue of articles: at rest, after a restart, and while its rows change."""

from __future__ import annotations

import math
import operator
import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from benchmarks.common import Claim
from benchmarks.search.postgres import start_text_search
from benchmarks.search.prose import ENGLISH, choose_words, list_words, misspell, write_texts
from benchmarks.search.versions import TURNS_MAX, UNCHANGED, Query, Rows, Server, Versions, have_same_rows

ARTICLES: Final = 50_000
FILTER_AIM: Final = 0.3
PREFIX_LENGTH_AIM: Final = 0.1
#: The share of a word's ten best rows that the word should still find with a typing error.
TYPING_ERRORS_AIM: Final = 0.8
_MISSPELT_WORDS: Final = 60
_TOP_TEN: Final = "ORDER BY _score DESC LIMIT 10"
_FUZZY: Final = "USING best_fields WITH (fuzziness = 'AUTO'{})"


def run(versions: Versions) -> Iterator[Claim]:
    count = versions.options.scale(ARTICLES, least=TURNS_MAX)
    yield _load(versions, "texts", count, shards=1)
    plain, filtered = _list_plain_searches("texts"), _list_filtered_searches("texts")
    yield from versions.ask("texts", [*plain, *_list_expanded_searches("texts"), *filtered])
    with start_text_search(_write_articles(count)) as postgres:
        if postgres is not None:
            yield from postgres.ask(versions, "texts", _list_postgres_searches())
    if versions.options.only in (title := "texts: top ten shared despite a typing error"):
        yield Claim(title, *_count_shared_rows(versions.ours), "rows", "spelt right", TYPING_ERRORS_AIM, False)
    if versions.options.only in (title := "texts: the first search after a restart"):
        yield _search_after_restart(versions, title, plain[0])

    # Scores count deleted rows until a merge, and the versions merge at different moments.
    queries = [replace(query, check=_have_similar_scores) for query in (plain[0], *filtered[:3])]
    update = partial(_update, count)
    # What a node does once after a start would otherwise be charged to a few searches.
    for server in versions.both:
        for turn in range(TURNS_MAX, TURNS_MAX + 10):
            update(server, turn)
    versions.read_idle_clocks()
    yield from versions.ask("texts", queries, update=update)

    def update_and_search(server: Server, turn: int) -> Rows:
        update(server, turn)
        return server.sql(plain[0].sql, plain[0].arguments(turn))

    if versions.options.only in (title := "texts: 20 updates, a refresh and a search"):
        yield versions.time(title, update_and_search, check=_have_similar_scores)
    yield from versions.ask("texts after updates", queries)
    versions.sql("DROP TABLE texts")


def run_on_four_shards(versions: Versions) -> Iterator[Claim]:
    # Loading takes most of a large run, so this table stops growing at three times the normal size.
    yield _load(versions, "shards", min(versions.options.scale(ARTICLES, least=TURNS_MAX), 3 * ARTICLES), shards=4)
    for list_searches in (_list_plain_searches, _list_expanded_searches, _list_filtered_searches):
        yield from versions.ask("shards", list_searches("shards"))
    versions.sql("DROP TABLE shards")


def _write_articles(count: int) -> Iterator[tuple[int, str, str, int, int, str]]:
    draw = random.Random(0).randrange
    for key, text in enumerate(write_texts(count)):
        yield key, " ".join(text.split()[:6]), text, draw(50), draw(10_000), f"tag-{draw(1_000)}"


def _load(versions: Versions, table: str, count: int, *, shards: int) -> Claim:
    columns = f"id int PRIMARY KEY, name text INDEX {ENGLISH}, body text INDEX {ENGLISH}, shop int, cents int, tag text"
    versions.create(table, columns, shards=shards)
    claim = versions.load(f"{table}: indexing", table, _write_articles(count), is_merged=True)
    # The first search would otherwise pay for decompressing the texts.
    for turn in range(20):
        versions.sql(f"SELECT * FROM {table} WHERE MATCH(body, '{choose_words(turn)}') ORDER BY _score DESC LIMIT 100")
    return claim


def _search(title: str, sql: str, aim: float = UNCHANGED, check: Callable[[Rows, Rows], bool] = operator.eq) -> Query:
    """Return a search for three words. Each title has other ones, or it would find an earlier one's hits cached."""
    variant = random.Random(title).randrange(4_000)
    return Query(title, sql, lambda turn: [choose_words(turn, variant=variant)], aim, check)


def _rank(table: str, title: str, condition: str, *, order: str = _TOP_TEN, aim: float = UNCHANGED) -> Query:
    sql = f"SELECT _score, id, name, body FROM {table} WHERE {condition} {order}"
    return _search(title, sql, aim, _have_same_ranking)


def _list_plain_searches(table: str) -> list[Query]:
    pairs = [[" ".join(text.split()[3:5])] for text in write_texts(TURNS_MAX)]
    matching = f"FROM {table} WHERE MATCH(body, ?)"
    return [
        _rank(table, "three words", "MATCH(body, ?)"),
        replace(_rank(table, "a rare word", "MATCH(body, ?)"), arguments=lambda turn: [list_words()[500 + turn]]),
        _rank(table, "two columns with a boost", "MATCH((name 3, body), ?)"),
        _rank(table, "either of two MATCH", "MATCH(name, $1) OR MATCH(body, $1)"),
        _rank(table, "ties broken by key", "MATCH(body, ?)", order="ORDER BY _score DESC, id LIMIT 10"),
        replace(_rank(table, "a phrase", "MATCH(body, ?) USING phrase"), arguments=pairs.__getitem__),
        _search("the number of hits", f"SELECT count(*) {matching}"),
        _search("hits by shop", f"SELECT shop, count(*) {matching} GROUP BY shop", check=have_same_rows),
        _search("the cheapest hits", f"SELECT id, name, body {matching} ORDER BY cents, id LIMIT 10"),
    ]


def _list_expanded_searches(table: str) -> list[Query]:
    """Return the searches whose words stand for several terms. The earlier version ranks them otherwise."""
    typed = [[text[: text.index(" ") + 4]] for text in write_texts(TURNS_MAX)]
    misspelt = [[" ".join(map(misspell, choose_words(turn).split()[1:]))] for turn in range(TURNS_MAX)]
    with_prefix = _FUZZY.format(", prefix_length = 1")
    return [
        replace(query, arguments=arguments.__getitem__, check=lambda ours, earlier: len(ours) >= len(earlier))
        for query, arguments in (
            (_rank(table, "autocomplete", "MATCH(name, ?) USING phrase_prefix"), typed),
            (_rank(table, "fuzzy", f"MATCH(body, ?) {_FUZZY.format('')}"), misspelt),
            (
                _rank(table, "fuzzy with prefix_length", f"MATCH(body, ?) {with_prefix}", aim=PREFIX_LENGTH_AIM),
                misspelt,
            ),
        )
    ]


def _list_filtered_searches(table: str) -> list[Query]:
    rank = partial(_rank, table, aim=FILTER_AIM)
    third_page, cheapest = "ORDER BY _score DESC, id LIMIT 10 OFFSET 20", "ORDER BY cents, id LIMIT 10"
    in_shop, cheap = "MATCH(body, ?) AND shop = 3", "MATCH(body, ?) AND cents < 5000"
    return [
        rank("filter keeps 2%", in_shop),
        rank("filter keeps 50%, page 3", cheap, order=third_page),
        rank("filter keeps 0.1%", "MATCH(body, ?) AND tag = 'tag-7'"),
        rank("filter keeps 50%", cheap),
        rank("filter with an expression", "MATCH(body, ?) AND (cents + shop) % 20 = 0"),
        rank("filter on two MATCH", "(MATCH(name, $1) OR MATCH(body, $1)) AND shop < 10"),
        rank("filter, by price with scores", cheap, order=cheapest),
        _search(
            "filter, by price",
            f"SELECT id, name, body FROM {table} WHERE {in_shop} {cheapest}",
            FILTER_AIM,
        ),
    ]


def _list_postgres_searches() -> list[tuple[Query, str]]:
    """Return each query with its form for PostgreSQL. That ranks otherwise, so only the numbers of rows must agree."""
    # The subquery parses the words once, even in a generic plan.
    words = "(SELECT to_tsquery('english', replace(%s, ' ', '|')) AS wanted OFFSET 0) AS query"
    matching = f"FROM {words}, texts WHERE words @@ wanted"

    def rank(title: str, condition: str = "") -> tuple[Query, str]:
        query = _rank("texts", title, f"MATCH(body, ?) {condition}")
        sql = f"SELECT ts_rank(words, wanted) AS _score, id, name, body {matching} {condition} {_TOP_TEN}"
        return replace(query, check=lambda ours, theirs: len(ours) == len(theirs)), sql

    rare, rare_sql = rank("the best for a rare word")
    return [
        rank("the best for three words"),
        rank("the best in one shop", "AND shop = 3"),
        (replace(rare, arguments=lambda turn: [list_words()[5_000 + turn]]), rare_sql),
        (_search("counting hits", "SELECT count(*) FROM texts WHERE MATCH(body, ?)"), f"SELECT count(*) {matching}"),
    ]


def _have_same_ranking(ours: Rows, earlier: Rows) -> bool:
    """Return True if the scores are equal, and so are the rows, except those that may tie with one that is cut off."""
    if not _have_similar_scores(ours, earlier, tolerance=1e-5):
        return False
    keys = {row[1] for row in earlier}
    return all(row[1] in keys or math.isclose(row[0], ours[-1][0], rel_tol=1e-5) for row in ours)


def _have_similar_scores(ours: Rows, earlier: Rows, *, tolerance: float = 0.25) -> bool:
    return len(ours) == len(earlier) and all(
        math.isclose(row[0], other[0], rel_tol=tolerance) for row, other in zip(ours, earlier, strict=True)
    )


def _count_shared_rows(server: Server) -> tuple[int, int]:
    """Return how many of the best rows of some words are also the best with a typing error, and how many there are."""
    sql = "SELECT id FROM texts WHERE MATCH(body, ?) {} ORDER BY _score DESC, id LIMIT 10"
    shared = total = 0
    for word in random.Random(0).sample(list_words()[:2_000], _MISSPELT_WORDS):
        wanted = server.sql(sql.format(""), [word])
        shared += sum(row in wanted for row in server.sql(sql.format(_FUZZY.format("")), [misspell(word)]))
        total += len(wanted)
    return shared, total


def _search_after_restart(versions: Versions, title: str, query: Query) -> Claim:
    for server in versions.both:
        server.restart()
    began = versions.read_idle_clocks()
    assert query.check(*(server.sql(query.sql, query.arguments(0)) for server in versions.both)), title
    return versions.claim_since(began, title, count=1)


def _update(count: int, server: Server, turn: int) -> None:
    keys = random.Random(turn).sample(range(count), 20)
    server.bulk("UPDATE texts SET cents = (cents + 1234) % 10000 WHERE id = ?", [[key] for key in keys])
    server.sql("REFRESH TABLE texts")
