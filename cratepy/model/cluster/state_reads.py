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
from typing import Any, Final, cast

from msgspec.structs import replace

from cratepy.errors import CrateError
from cratepy.model.catalog.schema import TableDefinition
from cratepy.model.cluster.state import ClusterState, TableState
from cratepy.records import dataclass

#: The answers of ``ClusterState.look_up``, by its arguments.
_Answers = dict[tuple[Any, ...], Any]
#: The fields whose entries are recorded one by one.
_KEYED_FIELDS: Final = ("tables", "roles")


@dataclass(frozen=True, slots=True)
class StateReads:
    """What a finished computation has read."""

    answers: _Answers
    #: By field, the keys that were read and their values, which are None for missing keys.
    entries: dict[str, tuple[tuple[str, ...], tuple[Any, ...]]]

    @property
    def table_uuids(self) -> tuple[str, ...]:
        return self.entries["tables"][0]

    def count_records(self) -> int:
        """Return the number of tables, partitions and rollups' shard marks that these reads keep in memory."""
        tables = self.entries["tables"][1]
        return len(tables) + sum(len(one.definition.rollup.marks) for one in tables if one and one.definition.rollup)

    def hold_in(self, state: ClusterState, *, ignores_refreshes: bool = False) -> bool:
        """Return True if every read gives the same in this state. If that is a stand-in, it records them too.

        A caller that ``ignores_refreshes`` has to bring the progress of rollups up to date in the result.
        """
        is_same = _differ_by_refreshes if ignores_refreshes else lambda _old, _new: False
        for field, (keys, old) in self.entries.items():
            new = tuple(map(getattr(state, field).get, keys))
            if new != old and not all(a is b or a == b or is_same(a, b) for a, b in zip(old, new, strict=True)):
                return False
        try:
            pairs = ((old, state.look_up(*question)) for question, old in self.answers.items())
            return all(a is b or a == b or is_same(a, b) for a, b in pairs)
        except CrateError:
            return False


class StateRecorder:
    """Provides ``state``, the stand-in for a cluster state or for another stand-in. One thread at a time may use it."""

    def __init__(self, source: ClusterState) -> None:
        self._answers: _Answers = {}
        look_up = partial(_look_up, source, self._answers)
        self._fields = {field: _RecordingMapping(getattr(source, field), look_up) for field in _KEYED_FIELDS}
        self.state = cast(ClusterState, _StandIn(look_up=look_up, version=source.version, **self._fields))

    def list_reads(self) -> StateReads:
        """Return the reads so far."""
        entries = {field: (tuple(one.seen), tuple(one.seen.values())) for field, one in self._fields.items()}
        return StateReads(self._answers.copy(), entries)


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

    look_up: Callable[..., Any]

    def __init__(self, **attributes: Any) -> None:
        vars(self).update(attributes)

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


def _differ_by_refreshes(old: object, new: object) -> bool:
    """Return True for two entries or definitions of a rollup that differ only in what every refresh changes."""
    if isinstance(old, TableState) and isinstance(new, TableState):
        return old.routing == new.routing and _differ_by_refreshes(old.definition, new.definition)
    if isinstance(old, TableDefinition) and isinstance(new, TableDefinition):
        return _without_refreshes(old) == _without_refreshes(new)
    return False


def _without_refreshes(table: TableDefinition) -> TableDefinition:
    """Return a rollup's definition without the record of its refreshes, and any other definition as it is."""
    if (view := table.materialized) is None or view.rollup is None:
        return table
    view = replace(view, claim=None, refreshed_ms=None, duration_ms=None, rollup=view.rollup.without_generations())
    return replace(table, version=0, materialized=view)
