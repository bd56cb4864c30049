"""Compares random statements with PostgreSQL.

Run it with::

    make fuzz                              # 200,000 queries from seed 0, a share from each grammar, on all cores
    make fuzz ARGS="--grammar nested"      # one grammar; --nodes 3 uses clusters, --seconds N ends early
    make fuzz QUERIES=1000 SEED=52000      # other queries
    make fuzz SEED=52017 QUERIES=1         # repeat one query
    make fuzz COMPATIBILITY=postgres       # both databases get the same text

Each seed generates one statement, which must give the same result as in Debian's PostgreSQL. Without that server, the
fuzzer can only compare cratepy's sessions with each other, which misses faults of the engine. Most tables have a dozen
rows of edge values. The sessions vary the shards and the closed access paths, and some nodes use tiny batches and
blocks, so that a few rows reach the code for millions. These are the grammars:

- ``expressions``: Expressions of all types, joins, groups and subqueries.
- ``analytical``: LATERAL, grouping sets, statistical aggregates, and ASOF JOIN, which is compared with DuckDB.
- ``join_rules``: EXISTS, ANY, ALL, lists of rows, and joins on OR and arrays, with forced join rules.
- ``lookups``: Joins, subqueries and pages with forced lookups, which are also compared with the plain joins.
- ``ranges``: Joins and subqueries on inequalities, bands and overlaps, with forced searches.
- ``placed_joins``: Joins, set operations, percentiles, totals and deep pages of differently routed tables, which reach
  every exchange with ``--nodes 3``.
- ``sources``: Every kind of source, from system tables to files, under every operator and as the input of every write.
  It compares three nodes with one, whatever ``--nodes`` says.
- ``time``: Timestamps around changes of the clocks in eleven zones, buckets and gap filling.
- ``nested``: Sorts, limits, windows, joins and unions on top of each other.
- ``subqueries``: Correlated subqueries that would fail for keys which the statement does not ask for.
- ``operands``: Values just beside those of a narrow column, as literals and as parameters.
- ``typed``: A column of every type, in merged, new and buffered rows.
- ``spellings``: Joins, subqueries and unions of every spelling of a type with every other, such as ``text`` and
  ``varchar(12)``.
- ``samples``: Filters with ``random()``, under a statistical test that a right answer fails less than once in a
  billion.
- ``large``: Tables of several batches, and views that are read twice.
- ``dashboards``: Panels that return while their tables change, to find stale caches. PostgreSQL gets their searches as
  tests of words and regular expressions.
- ``differing``: With ``COMPATIBILITY=postgres`` only: the expressions whose meaning depends on that setting.
- ``scalars``: Only when it is named: expressions without a node, which is fifteen times as fast but leaves out the
  engine.

The fuzzer and all tests set ``CRATEPY_VERIFY_PLANS=1``, with which every plan is checked for a column that has two
types.

At the end, the run prints the smallest statement for each kind of difference. Once you have fixed the fault, add that
statement to ``tests/corpus/records``. The generators leave out the documented differences from PostgreSQL, so any
statement that only cratepy refuses is a failure.

A run prints how many of its queries took each read path, according to ``sys.jobs_log``. Runs with different seeds add
up::

    make fuzz QUERIES=75000 ARGS="--report one.json"
    make fuzz QUERIES=25000 SEED=75000 ARGS="--nodes 3 --report three.json"   # some paths exist only between nodes
    .venv/bin/python -m tests.fuzz.report --queries-min 100000 --taken-min 100 one.json three.json

The last command fails if a run found a difference, if fewer queries ran, or if a read path was taken less often.

Python computes few rows and the engine many, and the two must agree. When the corpus runs on one node, that node
computes its results in both ways. To do the same with random queries, start a node as ``tests/corpus/executors.py``
describes, and run ``make fuzz ARGS="--ours 'host=127.0.0.1 port=5432 user=crate'"``.
"""
