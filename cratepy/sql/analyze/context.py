"""Holds the mutable state of one statement's analysis: column ids, parameter types and the tables read.

A statement can take a second *pass*, with a new context. In ``SELECT $1 FROM t WHERE id = $1``, only the comparison
gives ``$1`` a type. If another use was analyzed without it, the analyzer starts again with the types that it has found.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from enum import IntEnum
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from cratepy.errors import SQLParseError, UnsupportedFeature
from cratepy.functions import registry
from cratepy.model.catalog.cut_keys import WarningText
from cratepy.model.catalog.keywords import format_identifier
from cratepy.model.catalog.names import SUPERUSER, RelationName
from cratepy.model.catalog.roles import Access
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.catalog.stored_compatibility import (
    LATEST_REVISION,
    allows_unknown_keys,
    compares_trigrams,
    is_postgres_sql,
    needs_whole_bpchar,
    read_revision,
)
from cratepy.model.cluster.hidden_keys import find_hidden_keys
from cratepy.model.plan.expressions import Expression, Literal, Parameter
from cratepy.model.plan.relations import ColumnOrigin, Relation
from cratepy.model.settings.access_paths import PlanningScope
from cratepy.model.settings.session_settings import (
    DUMP_MODE,
    HAD_TRANSACTIONS,
    POSTGRES,
    PROFILE,
    RESTORE,
    TRANSACTIONS,
    UNENFORCED,
)
from cratepy.sql.analyze.catalog import CatalogView
from cratepy.sql.analyzed_statements import AnalyzedLocking
from cratepy.sql.parse.grammar.unenforced import UNSUPPORTED_UNIQUE_INDEX
from cratepy.sql.parse.search_syntax import Term
from cratepy.sql.parse.tree import Query, Select
from cratepy.sql.search_words import SearchWords
from cratepy.sql.session_view import SessionView
from cratepy.sql.target import Name, Use
from cratepy.types.data_types import MIXED_NUMBERS, UNDEFINED, DataType
from cratepy.types.display_scales import Scales
from cratepy.types.time_zones import TimeZone

if TYPE_CHECKING:
    from cratepy.sql.analyze.query.scope import FromItem, NameTrace, WithBinding
    from cratepy.sql.parse.tree import TableName

#: Expansions of WITH queries and views in one statement. Each can refer to others twice, so the count can grow
#: exponentially.
QUERY_EXPANSIONS_MAX: Final = 500
#: A function that evaluates deterministic calls with constant arguments (``execution.engine.constants.fold``).
Fold = Callable[[Sequence[Expression]], list[Expression]]
#: How deeply views may be nested in views.
VIEW_DEPTH_MAX: Final = 32


class Stored(IntEnum):
    """The kinds of stored SQL, in the order of how much depends on their analysis staying as it is."""

    NOTHING = 0
    #: Programs rely on its results.
    VIEW = 1
    #: Its results are in rows, and may identify and place them.
    TABLE_EXPRESSION = 2
    #: The stored columns of a rollup are also named after its expressions.
    MATERIALIZED_VIEW = 3


def _warn_of_earlier_rules(stored: Stored, open_views: Sequence[RelationName]) -> WarningText:
    subject = "A default, check or generated column of the table" if stored == Stored.TABLE_EXPRESSION else "The view"
    name = f" '{open_views[-1]}'" if stored == Stored.VIEW and open_views else ""
    return WarningText(
        f"{subject}{name} follows the rules of an earlier version, so its results can differ from those of a query. "
        "Create it again to correct that"
    )


class Semantics(Struct, frozen=True, kw_only=True):
    """The rules that give SQL its meaning. Stored SQL keeps those of the version that stored it.

    To change another rule, add a revision and ask :meth:`Context.follows_revised_rule`. Do not add a flag.
    """

    #: What the SQL is stored as, and which revision of the rules it has.
    stored: Stored = Stored.NOTHING
    revision: int = LATEST_REVISION
    #: See ``SessionView.has_exact_times``. A generated column has its own value.
    has_exact_times: bool
    #: False for a rollup that must write values as text as earlier versions did.
    has_postgres_output: bool = True
    #: True for the query of a rollup without ``has_exact_values``, which keeps the types that 0.2.0 has stored.
    is_earlier_rollup: bool = False
    #: True for a view that was defined under the profile postgres, where ``text % text`` is no remainder.
    compares_trigrams: bool = False

    def for_stored_sql(self, stored: Stored, sql: str) -> Semantics:
        """Return these rules with the revision that a comment in the SQL names."""
        return replace(self, stored=stored, revision=read_revision(sql), compares_trigrams=compares_trigrams(sql))


class Context:
    """The mutable state of one analysis pass over one statement."""

    def __init__(
        self,
        catalog: CatalogView,
        session: SessionView,
        fold: Fold,
        new_id: Callable[[], str],
        parameter_types: Sequence[DataType | None],
    ) -> None:
        self.catalog = catalog
        self.session = session
        self.target = session.target  # What all nodes can run, which is less during a rolling upgrade.
        self.paths = PlanningScope(session.settings)
        #: The time zone in which expressions are analyzed, or None for UTC.
        self.zone = session.zone
        #: True while SQL is analyzed with PostgreSQL's meaning. A view or a stored expression has its own value.
        self.is_postgres = session.is_postgres
        self.semantics = Semantics(has_exact_times=session.has_exact_times)
        #: True once the analysis has relied on ``has_exact_times`` or on ``has_postgres_output`` being True.
        self.uses_exact_times = False
        self.uses_postgres_output = False
        #: The highest revision that stored SQL has relied on. A new definition needs the comment that names it.
        self.needed_revision = 0
        #: True once a new view has relied on ``Semantics.compares_trigrams``.
        self.uses_trigram_operator = False
        self.fold = fold
        self.new_uuid = new_id
        self.parameter_types = [None if kind == MIXED_NUMBERS else kind for kind in parameter_types]
        #: The untyped parameters that may be given as JSON numbers, which a conversion to an integer would truncate.
        self.mixed_parameters = {index for index, kind in enumerate(parameter_types) if kind == MIXED_NUMBERS}
        #: Uuids of user tables read, in order.
        self.tables: dict[str, None] = {}
        #: Each place outside views where the statement names a relation, its qualified name, and the names of the
        #: columns of a table that are read there. Those are complete once the analysis has ended.
        self.named_relations: list[tuple[TableName, RelationName, Collection[str]]] = []
        #: Set to learn what the names and stars of a view's query stand for.
        self.name_trace: NameTrace | None = None
        self.is_cacheable = True
        #: True if the statement calls a function that looks up names or definitions by oid.
        self.reads_catalog = False
        self.calls_user_functions = False
        #: True if the statement calls ``time_bucket_gapfill``, ``locf`` or ``interpolate``.
        self.fills_gaps = False
        #: The ``jsonb`` forms of the undeclared keys that ``min`` and ``max`` compare, by their identity.
        self.ordered_keys: dict[int, Expression] = {}
        #: While the relation of a FROM clause is built, the condition that its rows will have to satisfy.
        self.where_condition: Expression | None = None
        #: The calls of ``time_bucket`` and ``time_bucket_gapfill`` whose quoted width was taken for an integer.
        self.integer_buckets: set[str] = set()
        #: True if the statement is DDL.
        self.is_ddl = False
        #: True for a generated column that identifies or places a row, whose value must be the same in every version.
        self.is_row_key = False
        #: False while a stored query is only described, so that its tables may be closed or blocked.
        self.reads_rows = True
        #: The views whose queries are being analyzed, the outermost first.
        self.open_views: list[RelationName] = []
        #: Every relation that has been named so far, also within views.
        self.read_relations: list[RelationName] = []
        #: Those of them of which a view or a materialized view may show only some rows.
        self.filtered_relations: list[RelationName] = []
        #: The tables that the statement writes, and that the user may not read.
        self.unreadable_targets: list[RelationName] = []
        #: True if the statement meets rows that its user is not allowed to see, beneath a view or in such a table.
        self.has_hidden_rows = False
        #: True if a view's own expressions can fail for a row that it hides from the user.
        self.may_fail_on_hidden_rows = False
        #: True if a key that a dynamic object lacks is NULL and not an error, and True once that has mattered.
        self.allows_unknown_keys = not session.fails_on_unknown_object_key
        self.uses_unknown_keys = False
        #: True if the statement stores the rows that it reads. The types of files are then inferred from all their
        #: rows.
        self.stores_rows = False
        #: True while the query of an INSERT into a column with microseconds is analyzed.
        self.stores_micros = False
        #: The ids of the columns of files whose types were inferred, and not given in ``types``.
        self.inferred_ids: set[int] = set()
        #: The ids of the columns of tables that have an inferred type, which a later write may widen.
        self.widenable_ids: set[int] = set()
        #: By their identity, the catalogs' columns that name indexes or constraints (``expression.catalog_names``).
        self.catalog_names: dict[int, Expression] = {}
        #: The parameters that are the value of a column or key with an inferred type, and how often each parameter is
        #: used.
        self.parameters_for_inferred_types: set[int] = set()
        self.parameter_uses: dict[int, int] = {}
        #: See ``CompiledStatement.key_parameters``.
        self.key_parameters: dict[int, str] = {}
        #: The two sources of ``CompiledStatement.rounded_parameters``.
        self.rounded_parameters: dict[int, DataType] = {}
        self.compared_parameters: dict[int, DataType] = {}
        #: See ``CompiledStatement.numeric_keys``.
        self.numeric_keys: dict[int, DataType] = {}
        #: See ``CompiledStatement.lossy_parameters`` and ``CompiledStatement.may_overflow``.
        self.lossy_parameters: dict[int, DataType] = {}
        self.may_overflow = False
        #: The sequence behind each column id that stands for ``nextval`` in an assignment.
        self.drawn_columns: dict[int, SequenceDefinition] = {}
        #: The query whose rows go to the client.
        self.final_query: Query | None = None
        #: By the identity of a call's syntax, the only key that is read from its result.
        self.selected_keys: dict[int, tuple[object, str]] = {}
        #: The ids of the floating point columns that were computed from the milliseconds of a time.
        self.millisecond_ids: set[int] = set()
        #: The numerics that come from undeclared keys and integers (``expression.key_numbers``): expressions by their
        #: identity, and the ids of columns.
        self.key_numbers: dict[int, Expression] = {}
        self.key_number_ids: set[int] = set()
        #: By their identity, the expressions that copy from undeclared keys, with their operands before any cast.
        self.copied_keys: dict[int, tuple[Expression, tuple[Expression, ...]]] = {}
        #: By their identity, the SELECTs that take no aggregates from their subqueries, because they cannot be grouped.
        self.ungrouped_selects: dict[int, Select] = {}
        #: The display scales of columns by their ids, and by the identity of the expression, which is kept with
        #: them, those of converted constants and of columns whose ids are oids (``expression.scales``).
        self.column_scales: dict[int, Scales] = {}
        #: The columns of the tables and views that the statement itself names, by id.
        self.column_origins: dict[int, ColumnOrigin] = {}
        self.constant_scales: dict[int, tuple[Expression, Scales]] = {}
        #: What tells a ``varchar`` from a ``text`` (``expression.padded_strings``): by their identity, the references
        #: and casts that were written as one, and by its id, the expressions that a column of strings is made of.
        self.varchars: dict[int, Expression] = {}
        self.column_sources: dict[int, Sequence[Expression]] = {}
        #: By their identity, the parameters that are cast to ``text``, which leaves no cast in the expression.
        self.text_parameters: dict[int, Expression] = {}
        #: True once an expression has the type ``bpchar``.
        self.has_bpchar = False
        #: True for a statement that creates a table or materialized view of a dump of cratepy.
        self.restores_own_table = False
        #: The tables of the statement whose objects may hold values of other types than their keys, by uuid.
        self.tables_with_conflicts: dict[str, TableDefinition] = {}
        #: The types of the statement's objects in which any key is text, such as the labels of PromQL's series.
        self.text_objects: set[DataType] = set()
        #: See ``CompiledStatement.search_parameters``.
        self.search_parameters: set[int] = set()
        self.search_words = session.search_words or SearchWords()
        #: The terms that ``search`` looks for, by the id and the keys of their column.
        self.searched_terms: dict[tuple[int, tuple[str, ...]], list[Term]] = {}
        #: The names of the MATCH predicates that ``search`` has made. ``highlight`` marks those terms instead.
        self.search_lookups: set[str] = set()
        self.notices: list[str] = []
        #: Set to learn which constants are cast to moments: the value as written, what is cast for it, and the type.
        self.moment_casts: list[tuple[object, Literal, DataType]] | None = None
        #: The WITH queries that precede an INSERT, UPDATE or DELETE, by name.
        self.with_names: dict[str, WithBinding] = {}
        #: The WITH queries that are evaluated once for all of their readers; a query's number is its index.
        self.materialized: list[Relation] = []
        #: Those of them that lock their rows, and their numbers by the ``id`` of their syntax, together with that.
        self.lockings: dict[int, AnalyzedLocking] = {}
        self.locking_numbers: dict[int, tuple[int, Query]] = {}
        #: While a query with a locking clause is analyzed, the items of all FROM clauses in it.
        self.from_items: list[FromItem] | None = None
        #: True for a write that searches again after a conflict. Its subqueries then get an ``Apply.origin``, which is
        #: kept here by the ``id`` of their syntax, together with that syntax so that the id stays unique.
        self.may_repeat_queries = False
        self.subquery_origins: dict[int, tuple[int, object]] = {}
        #: How often a WITH query that is declared MATERIALIZED was inlined, because it has a single reader.
        self.inlined_materialized = 0
        self._expansions = 0
        self._ids = 0
        self._untyped = 0  # The uses of parameters that lack their final type.

    def in_utc(self) -> AbstractContextManager[None]:
        """Analyze expressions without the session's time zone, as generated columns and checks must be."""
        return self.in_zone(None)

    @contextmanager
    def in_zone(self, other: TimeZone | None) -> Iterator[None]:
        """Analyze expressions in a time zone, where None is UTC."""
        zone, self.zone = self.zone, other
        try:
            yield
        finally:
            self.zone = zone

    @contextmanager
    def with_compatibility(self, *, is_postgres: bool) -> Iterator[None]:
        """Analyze SQL with PostgreSQL's or with CrateDB's meaning, whatever the session's compatibility is."""
        before, self.is_postgres = self.is_postgres, is_postgres
        try:
            yield
        finally:
            self.is_postgres = before

    @contextmanager
    def in_stored_sql(self, stored: Stored, sql: str) -> Iterator[None]:
        """Analyze SQL from the cluster state with the compatibility and the rules that its comments name."""
        before = self.semantics, self.needed_revision, self.uses_trigram_operator
        self.semantics = self.semantics.for_stored_sql(stored, sql)
        try:
            with self.with_compatibility(is_postgres=is_postgres_sql(sql)):
                yield
        finally:
            self.semantics, self.needed_revision, self.uses_trigram_operator = before

    @contextmanager
    def with_keys_of_view(self, sql: str) -> Iterator[None]:
        """Allow unknown keys of objects in the query of a view that was created with that setting."""
        before = self.allows_unknown_keys
        self.allows_unknown_keys = before or allows_unknown_keys(sql)
        try:
            yield
        finally:
            self.allows_unknown_keys = before

    def begin_definition(self, stored: Stored, sql: str) -> None:
        """Choose the rules of a new definition: the revised ones, unless it is from a dump or a node lacks them.

        A dump of PostgreSQL needs the revised rules for ``'EUR'::bpchar``. A table from our own dump keeps the earlier
        ones even then, because its rows may violate a corrected check.
        """
        revision = read_revision(sql)
        if self.dump_mode != RESTORE or (needs_whole_bpchar(sql) and not self.restores_own_table):
            revision = max(revision, self.target.revision)
        follows_profile = self.has_postgres_profile and stored != Stored.TABLE_EXPRESSION and self.dump_mode != RESTORE
        has_trigrams = follows_profile or compares_trigrams(sql)
        self.semantics = replace(self.semantics, stored=stored, revision=revision, compares_trigrams=has_trigrams)

    def follows_revised_rule(self, *, kept_from: Stored, revision: int = 1) -> bool:
        """Return True if a rule that a revision has changed applies. Call this only where the rule makes a difference.

        With ``kept_from=Stored.TABLE_EXPRESSION``, for example, queries and views always follow the new rule. Generated
        columns and materialized views do so only if they were stored with this revision or a later one. Otherwise the
        client gets a warning, once creating them again would help.
        """
        if self.semantics.stored < kept_from:
            return True
        if self.semantics.revision < revision:
            if self.dump_mode == "off" and self.target.revision >= revision:
                self.notices.append(_warn_of_earlier_rules(self.semantics.stored, self.open_views))
            return False
        self.needed_revision = max(self.needed_revision, revision)
        return True

    def adopts_revision(self, revision: int) -> bool:
        """Return True if a changed rule applies that all nodes must know, and that no earlier definition follows."""
        return self.target.revision >= revision and self.follows_revised_rule(kept_from=Stored.VIEW, revision=revision)

    @contextmanager
    def with_exact_times(self, *, are_exact: bool) -> Iterator[None]:
        """Analyze SQL with this value of ``has_exact_times``. Inside, ``uses_exact_times`` is about that SQL alone."""
        before = self.semantics, self.uses_exact_times
        self.semantics = replace(self.semantics, has_exact_times=are_exact)
        self.uses_exact_times = False
        try:
            yield
        finally:
            self.semantics, self.uses_exact_times = before

    @property
    def has_local_times(self) -> bool:
        """True if a timestamp without a time zone is not a moment, and 24 hours are not the same as a day.

        CrateDB makes neither distinction, which is only right in UTC.
        """
        return self.zone is not None or self.is_postgres

    @property
    def has_stored_results(self) -> bool:
        """True in an earlier rollup or an expression of a table, whose types must stay as they have been stored."""
        return self.semantics.is_earlier_rollup or self.catalog.is_in_stored_expression

    def find_hidden_keys(self, names: Iterable[RelationName] | None = None) -> frozenset[str]:
        """Return the keys of objects that the user must not learn of, by default in all relations named so far."""
        state = self.catalog.state
        names = (*self.filtered_relations, *self.unreadable_targets) if names is None else names
        return find_hidden_keys(state, Access(state.roles, self.session.user), names)

    def next_id(self) -> int:
        """Allocate a column id that is unique within the statement."""
        self._ids += 1
        return self._ids

    def count_expansion(self) -> None:
        """Count one expansion of a view or WITH query. Raise SQLParseError if the statement has too many."""
        self._expansions += 1
        if self._expansions > QUERY_EXPANSIONS_MAX:
            raise SQLParseError(
                f"Views and WITH queries expand to more than {QUERY_EXPANSIONS_MAX} queries in this statement"
            )

    @property
    def has_postgres_profile(self) -> bool:
        """True if the session wants PostgreSQL's errors, even where earlier releases have only given a notice."""
        return self.session.settings.get(PROFILE) == POSTGRES

    @property
    def enforces_row_locks(self) -> bool:
        """True if locking clauses apply. Those of an earlier view do not while it serves another definition."""
        is_stored = self.session.maintained_uuid or (self.open_views and (self.is_ddl or not self.reads_rows))
        return self.session.settings.get(TRANSACTIONS) == "on" and not is_stored

    @property
    def enforces_foreign_keys(self) -> bool:
        """True if new foreign keys are enforced: transactions are on, or were until the script of a dump began."""
        settings = self.session.settings
        return settings.get(TRANSACTIONS) == "on" or (self.dump_mode == RESTORE and HAD_TRANSACTIONS in settings)

    @property
    def accepts_unenforced(self) -> bool:
        """Return True if the session accepts foreign keys and locks with a notice instead of an error."""
        return self.session.settings.get(UNENFORCED) in ("except_unique", "notice")

    @property
    def accepts_unenforced_unique(self) -> bool:
        """Return True if the session also goes on, with a warning, without a unique constraint that it asks for."""
        return self.session.settings.get(UNENFORCED) == "notice"

    @property
    def dump_mode(self) -> str:
        """``dump`` if the session serves pg_dump, ``restore`` if it runs a dump, and otherwise ``off``."""
        return str(self.session.settings.get(DUMP_MODE, "off"))

    def report_unenforced(self, reason: str) -> None:
        """Report that the statement asks for a constraint or lock that is not enforced.

        Add a notice if the session accepts that, and raise UnsupportedFeature otherwise.
        """
        if reason == UNSUPPORTED_UNIQUE_INDEX and not self.accepts_unenforced_unique:
            raise UnsupportedFeature(reason)
        if not self.accepts_unenforced:
            # The superuser has no settings of its own.
            user = format_identifier(self.session.user)
            head = "CREATE USER app WITH" if self.session.user == SUPERUSER else f"ALTER USER {user} SET"
            raise UnsupportedFeature(
                f"{reason}. To go on without it: SET {UNENFORCED} = except_unique. "
                f"To prepare the user of a new application or framework: {head} (profile = 'postgres')"
            )
        self.notices.append(reason)

    def require(self, used: Use, name: Name = "") -> None:
        """Report something that the statement uses. Raise UnsupportedFeature if the target lacks it."""
        if self.target.check is not None:
            self.target.check(used, name)

    @property
    def is_definition(self) -> bool:
        """True if the SQL is going to be stored, so that any node may have to analyze it."""
        return self.is_ddl and not self.stores_rows

    def require_in_definition(self, used: Use, name: Name = "") -> None:
        """Report something that every target can run, but that some cannot analyze."""
        if self.is_definition:
            self.require(used, name)

    def name_after_only(self, name: tuple[str, ...], alias: str | None) -> tuple[str, ...] | None:
        """Return ``t`` for ``ONLY t``, which the grammar reads as a table with an alias, if there is no such table.

        A stored query must not depend on which tables exist later, so this returns None for it.
        """
        if name != ("only",) or alias is None or self.is_ddl or self.open_views or self.catalog.find(name) is not None:
            return None
        return (alias,)

    def means_built_in(self, name: tuple[str, ...]) -> bool:
        """Return True unless a call of this name is that of a user-defined function."""
        return registry.hides_user_function(".".join(name)) or not self.catalog.functions(name)

    def start_ids_above(self, highest: int) -> None:
        """Make all further column ids greater than ``highest``."""
        self._ids = max(self._ids, highest)

    def parameter(self, index: int) -> Parameter:
        """Record a use of the parameter, and return it with the type that is known so far."""
        while len(self.parameter_types) <= index:
            self.parameter_types.append(None)
        self.parameter_uses[index] = self.parameter_uses.get(index, 0) + 1
        known = self.parameter_types[index]
        if known is None:
            self._untyped += 1
            return Parameter(index, UNDEFINED)
        return Parameter(index, known)

    def infer_parameter_type(self, parameter: Parameter, wanted: DataType) -> Parameter | Expression:
        """Return the untyped parameter with the type that its context requires, and record that type if it has none
        yet.
        """
        if self.parameter_types[parameter.index] is None:
            self.parameter_types[parameter.index] = wanted
        # If another use has given it a different type in the meantime, the second pass inserts the cast.
        if self.parameter_types[parameter.index] == wanted:
            self._untyped -= 1
        return Parameter(parameter.index, wanted)

    def override_parameter_type(self, parameter: Parameter, wanted: DataType) -> Parameter:
        """Override the type that the client declared for a parameter. The second pass updates its other uses."""
        self.parameter_types[parameter.index] = wanted
        self._untyped += 1
        return Parameter(parameter.index, wanted)

    def note_parameter_type(self, parameter: Parameter, wanted: DataType) -> None:
        """Record the type that an enclosing query requires of an untyped parameter. The second pass applies it."""
        if self.parameter_types[parameter.index] is None:
            self.parameter_types[parameter.index] = wanted

    @property
    def are_parameters_resolved(self) -> bool:
        """Return False if a parameter was used without its final type, so that a second pass is needed."""
        return self._untyped == 0
