"""Records what a computation reads from a cluster state, so that its result is kept until one of those things changes.

The compiler gets a stand-in for the state, and can reach nothing without leaving a record:

- A table or a role is recorded by its key, whether or not it exists.
- Any other field is recorded as a whole.
- A call of a method, such as :meth:`ClusterState.look_up`, is recorded with its answer, and repeated on later states.
- Iterating over all tables or roles ties the result to this one state.

Careless code therefore costs a compilation, and never keeps a stale plan. Only ``version`` is not recorded: a result
may be labelled with it, but must not depend on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple, cast

from msgspec.structs import replace

from cratepy.errors import CrateError
from cratepy.model.catalog.materialized_views import MaterializedView
from cratepy.model.catalog.rollups import RollupProgress
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState, TableState

#: The answers of ``ClusterState.look_up``, by its arguments.
_Answers = dict[tuple[Any, ...], Any]
#: The keys that were read from a mapping, and their values, which are None for missing keys.
_Entries = tuple[tuple[str, ...], tuple[Any, ...]]


class StateReads(NamedTuple):
    """What a finished computation has read."""

    answers: _Answers
    tables: _Entries
    roles: _Entries

    def count_records(self) -> int:
        """Return the number of tables, partitions and rollups' shard marks that these reads keep in memory."""
        tables = self.tables[1]
        return len(tables) + sum(
            len(table.definition.rollup.marks) for table in tables if table and table.definition.rollup
        )

    def hold_in(self, state: ClusterState, *, ignores_refreshes: bool = False) -> bool:
        """Return True if every read gives the same in this state. If that is a stand-in, it records them too.

        A caller that ``ignores_refreshes`` has to bring the progress of rollups up to date in the result.
        """

        def is_same(old: object, new: object) -> bool:
            return (
                old is new or old == new or (ignores_refreshes and _without_refreshes(old) == _without_refreshes(new))
            )

        for (keys, old), current in (self.tables, state.tables), (self.roles, state.roles):
            new = tuple(map(current.get, keys))
            if new != old and not all(map(is_same, old, new)):
                return False
        try:
            return all(is_same(old, state.look_up(*question)) for question, old in self.answers.items())
        except CrateError:
            return False


class StateRecorder:
    """Provides ``state``, the stand-in for a cluster state or for another stand-in. One thread at a time may use it."""

    def __init__(self, source: ClusterState) -> None:
        self._answers: _Answers = {}
        look_up = partial(_look_up, source, self._answers)
        self._tables, self._roles = _RecordingMapping(source.tables, look_up), _RecordingMapping(source.roles, look_up)
        self.state = cast(ClusterState, _StandIn(look_up, source.version, self._tables, self._roles))

    def list_reads(self) -> StateReads:
        """Return the reads so far."""
        tables, roles = self._tables.seen, self._roles.seen
        return StateReads(self._answers.copy(), ((*tables,), (*tables.values(),)), ((*roles,), (*roles.values(),)))


def get_whole_state(state: ClusterState) -> ClusterState:
    """Return the state behind a stand-in, for code that copies it. The result then depends on all of it."""
    return state.look_up(lambda whole: whole)


def identify_state(state: ClusterState) -> tuple[int, str | None]:
    """Return what tells a node's states apart. Losing the master does not change the version."""
    return state.version, state.master_id


def _look_up(source: ClusterState, answers: _Answers, *question: Any) -> Any:
    """Return and record the answer to a question, which is a function with its arguments."""
    try:
        answers[question] = answer = source.look_up(*question)
    except CrateError:
        _look_up(source, answers, identify_state)  # The caller may go on without the answer.
        raise
    return answer


class _StandIn:
    """Has the fields and methods of a cluster state, and reads those that it was not given through ``look_up``."""

    def __init__(self, look_up: Callable[..., Any], version: int, tables: object, roles: object) -> None:
        self.look_up, self.version, self.tables, self.roles = look_up, version, tables, roles

    def __getattr__(self, name: str) -> Any:
        member = getattr(ClusterState, name)
        value = vars(self)[name] = partial(self.look_up, member) if callable(member) else self.look_up(getattr, name)
        return value


class _RecordingMapping(Mapping[str, Any]):
    """A mapping that notes in ``seen`` each key that it is asked for."""

    def __init__(self, source: Mapping[str, Any], look_up: Callable[..., Any]) -> None:
        self._source, self._look_up = source, look_up
        self.seen: dict[str, Any] = {}

    def __getitem__(self, key: str) -> Any:
        value = self.seen[key] = self._source.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(self._get_all())

    def __len__(self) -> int:
        return len(self._get_all())

    def values(self) -> Any:
        return self._get_all().values()

    def items(self) -> Any:
        return self._get_all().items()

    def _get_all(self) -> Mapping[str, Any]:
        self._look_up(identify_state)
        return self._source


def _without_refreshes(found: object) -> object:
    """Return a rollup's entry, definition or record without what every refresh changes, and anything else as it is."""
    match found:
        case TableState():
            return replace(found, definition=_without_refreshes(found.definition))
        case TableDefinition(rollup=RollupProgress()):
            return replace(found, version=0, materialized=_without_refreshes(found.materialized))
        case MaterializedView(rollup=RollupProgress() as progress):
            return replace(
                found, claim=None, refreshed_ms=None, duration_ms=None, rollup=progress.without_generations()
            )
    return found
