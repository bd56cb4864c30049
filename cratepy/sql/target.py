"""Describes what a statement may be compiled to, as the target of a compiler describes a processor.

The default target has everything. During a rolling upgrade, ``sql.upgrades`` makes a smaller one.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from cratepy.model.catalog.stored_compatibility import LATEST_REVISION

#: What a statement uses: its syntax, a resolved call, its plan, or the name of a construct such as ``"ASOF JOIN"``.
Use = object
#: What an error shows for the ``{}`` in a construct such as ``"The order of {}"``, or a function that returns it.
Name = str | Callable[[], str]


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The choices that the analyzer has. The comment after each switch says what happens if it is off."""

    #: Raises UnsupportedFeature for what the target lacks.
    check: Callable[[Use, Name], None] | None = None
    #: The latest revision of the rules of stored SQL that the target obeys.
    revision: int = LATEST_REVISION
    has_microseconds: bool = True  # Times and intervals are cut to milliseconds.
    has_time_overloads: bool = True  # ``interval * bigint`` and ``to_char`` of a number use the plain calls.
    has_partial_covariances: bool = True  # ``corr`` and the like are computed on one node.
    has_table_rewrites: bool = True  # A change of the schema that may be skipped gives a notice.
    has_declared_varchar: bool = True  # A column does not record that it was declared as ``varchar``.
    has_written_precisions: bool = True  # A column does not record whether its timestamp named a precision.
    has_low_precisions: bool = True  # ``timestamp(0)`` and the like do not round.
    has_width_units: bool = True  # A computed width of ``time_bucket`` is not checked for its unit.
    has_joins_in_rollups: bool = True  # A view with a join or an unusual bucket is not incremental.
    has_missing_values: bool = True  # Existing rows do not get the default of a new column.
    has_key_updates: bool = True  # UPDATE cannot change a primary key.
    has_bound_views: bool = True  # A view does not record its sources, and a stored NUMERIC gets a precision.
    has_insert_privilege: bool = True  # REVOKE ALL leaves INSERT out.
    has_schema_precedence: bool = True  # PromQL merges the series of all schemas.
    has_otlp_streams: bool = True  # PromQL mixes the senders of a series, and takes deltas for totals.
    has_objects_in_rollups: bool = True  # A view that groups or aggregates objects is not incremental.
    has_jsonb_order: bool = True  # Undeclared keys are not ordered as ``jsonb``, and aggregates are not adapted.
    has_postgres_output: bool = True  # Casts to text, ``split_part`` and ``cardinality`` have CrateDB's meaning.
    has_search_analyzers: bool = True  # The option ``search_analyzer`` of an index gives a notice.
    has_match_formulas: bool = True  # ``search`` uses no index.
    has_named_shards: bool = True  # A table does not record whether its statement named a number of shards.
    has_source_keys: bool = True  # A column does not record the key of a file that it was made for.
    has_exact_rollups: bool = True  # A new rollup does not get ``has_exact_values``.
    has_set_positions: bool = True  # WITH ORDINALITY numbers its rows with ``generate_series``.
    has_term_tests: bool = True  # ``search`` tests rows with regular expressions and casts.
    has_element_texts: bool = True  # ``search`` puts an array into an object to pass it to ``field_text``.
    has_jsonb_extremes: bool = True  # ``array_min`` and ``array_max`` read undeclared keys as characters.
    has_cratedb_queries: bool = True  # Stored SQL cannot use output names within the expressions of ORDER BY.
    has_plain_scores: bool = True  # A column without a full-text index adds nothing to the score of a MATCH.
    has_analyzer_versions: bool = True  # REINDEX leaves full-text indexes as they are.
    has_not_valid_checks: bool = True  # The rows are checked against a CHECK constraint even if it is NOT VALID.
    has_text_search: bool = True  # ``text @@ text`` only tests a JSON path.
    records_unbuilt_indexes: bool = True  # A restore skips the indexes that cannot be built.
    records_invalid_indexes: bool = True  # REINDEX asks the nodes to try their failed indexes again.
