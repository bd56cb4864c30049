"""tantivy says the same about a single row as it does when it lists all hits, whatever the form of the query."""

import random
from types import SimpleNamespace

import numpy as np
import pytest
import tantivy
from tantivy import Occur, Query

from cratepy.storage.text.hits import look_up_rows

WORDS = "aaaabbbccd"


def make_query(chance, schema, depth):
    if not depth:
        words = chance.choices(WORDS + "x", k=2)
        return (
            Query.phrase_query(schema, "t", words) if chance.random() < 0.3 else Query.term_query(schema, "t", words[0])
        )
    parts = [make_query(chance, schema, chance.randrange(depth)) for _ in range(3)]
    return chance.choice(
        [
            Query.boolean_query([(chance.choice([Occur.Must, Occur.Should]), part) for part in parts]),
            Query.boolean_query([(Occur.Should, part) for part in parts], 2),
            Query.boolean_query([(Occur.Must, parts[0]), (Occur.MustNot, parts[1])]),
            Query.disjunction_max_query(parts, 0.3),
            Query.boost_query(parts[0], 2.5),
            Query.const_score_query(parts[0], 2.0),
        ]
    )


def test_lookups_agree_with_a_search():
    chance, builder = random.Random(0), tantivy.SchemaBuilder()
    builder.add_text_field("t")
    index = tantivy.Index(builder.build())
    writer = index.writer(num_threads=1)
    for row in range(300):
        writer.add_document(tantivy.Document(t=" ".join(chance.choices(WORDS, k=row % 7))))
    writer.commit()
    index.reload()
    group = SimpleNamespace(searcher=index.searcher(), ordinals=(0,))
    for _ in range(100):
        query = make_query(chance, index.schema, chance.randrange(3))
        hits = look_up_rows(group, query, [np.arange(300)]).get(0)
        found = {} if hits is None else dict(zip(hits.rows.tolist(), hits.scores.tolist(), strict=True))
        assert found == pytest.approx(
            {address.doc: score for score, address in group.searcher.search(query, 300, False).hits}
        ), query
