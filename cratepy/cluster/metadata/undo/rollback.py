"""Takes back the steps of an undo log, as far as that destroys nothing of other sessions.

A *step* is the effect of one command, and it *stays* if it is not undone. Suppose that a transaction has created a type
and then a table that uses it, and that another session has written to the table. The table stays for the sake of those
rows. Dropping the type is then refused, so that stays too. `logs` calls :func:`undo_steps` on the master.

An *attempt* drops the new tables, and applies the other inverses from the last to the first, mostly as ordinary
commands. If a step turns out to stay, other steps may have counted on it, so the attempt is made again without it.

These terms come from :mod:`cratepy.model.cluster.undo_logs`:

- An *inverse* takes one change back. Its ``before`` is None if the change created the object, and its ``after`` is None
  if the change dropped it.
- A *subject* is ``(oid of an object, oid of one of its columns or WHOLE)``. A step lists the subjects that it has
  ``created``, ``renamed`` and ``destroyed``, which means changed beyond repair.
- ``step.guarded`` has the subjects that nobody else may have written or altered if the step is to be undone, and
  ``step.used`` those of them that somebody has.
- A *rewrite* copies all rows of a table to a new definition. The copy has the uuid ``step.mirror_uuid``.
- A *reader* is a view or a materialized view, and its *sources* are the names of the relations and columns it reads.

An inverse that cannot be applied raises an error, whose message becomes the reason why its step stays. `logs` passes
those reasons through :func:`describe_staying` for the report to the user.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final, assert_never

from msgspec.structs import replace

from cratepy.cluster.metadata.resizes import advance_resize
from cratepy.cluster.metadata.table_commands import drop_tables, relation_exists, with_definitions
from cratepy.cluster.metadata.undo.definitions import Entry, omit_own_entries, restore_definition
from cratepy.cluster.metadata.undo.recording import list_readers, pair_tables
from cratepy.cluster.metadata.verifications import grow_back
from cratepy.errors import CrateError, VersionConflict
from cratepy.model.catalog.catalog_objects import UserType
from cratepy.model.catalog.foreign_keys import list_foreign_keys
from cratepy.model.catalog.inferred_types import may_reference
from cratepy.model.catalog.names import RelationName
from cratepy.model.catalog.roles import has_owner
from cratepy.model.catalog.schema import ForeignKey, TableDefinition, ViewDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.commands import Command
from cratepy.model.cluster.index_names import list_taken_names
from cratepy.model.cluster.state import ClusterState, relation_oid
from cratepy.model.cluster.table_changes import skip_partitions
from cratepy.model.cluster.undo_logs import (
    WHOLE,
    ChangedObject,
    ChangedPrivileges,
    ChangedSchema,
    ChangedSequence,
    ChangedTable,
    ChangedView,
    CreatedTable,
    Inverse,
    RenamedRelation,
    RenamedType,
    Subject,
    UndoStep,
    is_within,
)
from cratepy.types.registry import type_oid

#: The master's function that returns the state after a command, or raises CrateError.
Apply = Callable[[ClusterState, Command], ClusterState]
#: The numbers of the steps that stay, each with the reason. A step that has destroyed something needs none.
Reasons = dict[int, str]

#: The attempts of one undo. If each finds a further obstacle, all steps stay.
UNDO_ATTEMPTS_MAX: Final = 16
#: The statements that a report names.
NAMED_STATEMENTS_MAX: Final = 10


def undo_steps(state: ClusterState, steps: Sequence[UndoStep], apply: Apply) -> tuple[ClusterState, Reasons]:
    """Return the state without the effects of some steps, and the steps whose effects stay."""
    # Abandon the rewrites that these steps have begun and that are still running.
    for step in steps:
        if step.mirror_uuid:
            failure = "its transaction was rolled back"
            state = advance_resize(state, commands.AdvanceResize(mirror_uuid=step.mirror_uuid, step=0, failure=failure))
    steps = [step for step in steps if _has_taken_effect(state, step)]
    staying = _find_used(steps)
    for _ in range(UNDO_ATTEMPTS_MAX):
        attempt = _Attempt(state, steps, staying, apply)
        if not (obstacles := attempt.run()):
            return attempt.state, attempt.staying
        staying |= obstacles
    # No attempt has succeeded, so nothing is undone.
    return state, {step.number: staying.get(step.number, "other objects depend on it") for step in steps}


def predict_staying(state: ClusterState, steps: Sequence[UndoStep]) -> Reasons:
    """Return the steps that are known to stay without an attempt."""
    steps = [step for step in steps if _has_taken_effect(state, step)]
    return _add_destructive(steps, _find_used(steps))


def describe_staying(steps: Iterable[UndoStep], staying: Reasons) -> tuple[str, ...]:
    """Return the statements of the steps that stay, with the reasons."""
    reasons: dict[str, str] = {}
    for step in steps:
        if step.number in staying:
            reasons[step.text] = reasons.get(step.text) or staying[step.number]
    texts = [f"{text} ({reason})" if reason else text for text, reason in reasons.items()]
    rest = ["further statements"] if len(texts) > NAMED_STATEMENTS_MAX else []
    return (*texts[:NAMED_STATEMENTS_MAX], *rest)


def _has_taken_effect(state: ClusterState, step: UndoStep) -> bool:
    """Return False for a rewrite that has not succeeded, so that no table has or had the uuid of its copy."""
    if not step.mirror_uuid:
        return True
    tables = (entry.definition for entry in skip_partitions(state.tables) if entry.definition.is_relation)
    return any(step.mirror_uuid in (*table.uuids, *table.rewritten_from) for table in tables)


def _find_used(steps: Iterable[UndoStep]) -> Reasons:
    """Return the steps that stay because another session has used what they guard."""
    return {step.number: "another session has written or altered it since" for step in steps if step.used}


def _list_vanishing(steps: Iterable[UndoStep], staying: Collection[int]) -> set[Subject]:
    """Return the objects and columns that the undo removes, because the steps that have created them do not stay."""
    return {subject for step in steps if step.number not in staying for subject in step.created}


def _add_destructive(steps: Sequence[UndoStep], staying: Reasons) -> Reasons:
    """Return all steps that stay if those in ``staying`` do.

    Two kinds are added: the other steps of a statement that stays as a whole, and the steps that have destroyed
    something.
    """
    # The reason for each statement that stays as a whole, by the statement's number.
    statements = {
        step.statement: staying[step.number] for step in steps if step.number in staying and _decides_statement(step)
    }
    staying = {step.number: statements[step.statement] for step in steps if step.statement in statements} | staying
    # Destroying is harmless if the undo removes the object anyway, as after CREATE TABLE t and DROP TABLE t.
    vanishing = _list_vanishing(steps, staying)
    destructive = (step for step in steps if not all(is_within(subject, vanishing) for subject in step.destroyed))
    return {step.number: "" for step in destructive} | staying


def _decides_statement(step: UndoStep) -> bool:
    """Return True if the rest of a statement stays with this step, which creates a table or only guards some."""
    is_guard = bool(step.guarded) and not step.inverses
    return is_guard or any(isinstance(inverse, CreatedTable) for inverse in step.inverses)


def _simplify(steps: Sequence[UndoStep], staying: Collection[int]) -> Iterator[UndoStep]:
    """Yield the steps, with inverses that do not restore what the undo of an earlier step would remove again.

    If the transaction has added a check and then dropped it, the undo of the drop need not bring the check back.
    """
    # By the oid of each table: the constraints and indexes that the steps so far have added, and its new columns.
    added: dict[int, set[Entry]] = {}
    new_columns: dict[int, set[int]] = {}
    for oid, column in _list_vanishing(steps, staying):
        new_columns.setdefault(oid, set()).add(column)

    def simplify(inverse: Inverse) -> Inverse:
        if not isinstance(inverse, ChangedTable):
            return inverse
        oid = inverse.after.oid
        return omit_own_entries(inverse, added.setdefault(oid, set()), new_columns.get(oid, ()))

    for step in steps:
        yield step if step.number in staying else replace(step, inverses=tuple(map(simplify, step.inverses)))


def _index_tables(state: ClusterState) -> dict[int, TableDefinition]:
    """Return the visible tables, without their partitions, by oid."""
    tables = (entry.definition for entry in skip_partitions(state.tables))
    return {table.oid: table for table in tables if table.is_relation}


class _Attempt:
    """One pass over the steps, on the assumption that only the given ones stay."""

    def __init__(self, state: ClusterState, steps: Sequence[UndoStep], staying: Reasons, apply: Apply) -> None:
        self.state = self._start = state
        self.staying = _add_destructive(steps, staying)
        self._steps = list(_simplify(steps, self.staying))
        self._apply = apply
        self._tables = _index_tables(state)

    def run(self) -> Reasons:
        """Undo the steps, and return the *obstacles*: further steps that stay, and on whose undo others have counted.

        If there are any, ``state`` must be discarded.
        """
        if obstacles := self._drop_new_tables():
            return obstacles
        # What the steps after the current one have destroyed, and the undo cannot bring back.
        destroyed: set[Subject] = set()
        for step in reversed(self._steps):
            if step.number in self.staying:
                destroyed.update(step.destroyed)
                continue
            before = self.state
            try:
                self._undo_step(step, destroyed)
            except CrateError as error:
                self.state, self.staying[step.number] = before, _explain(error)
                # Other steps were judged on the assumption that these objects vanish, so the attempt has to be
                # repeated. Any other step can simply stay.
                if step.created:
                    obstacles[step.number] = self.staying[step.number]
        return obstacles or self._find_stranded_readers()

    def _drop_new_tables(self) -> Reasons:
        """Drop the new tables together, so that the references among them are no obstacle. Return those that stay."""
        steps = [step for step in self._steps if step.number not in self.staying]
        inverses = [(step, inverse) for step in steps for inverse in step.inverses]
        # The number of the step that has created each table, by its oid and then by its name.
        created = {
            inverse.oid: step.number
            for step, inverse in inverses
            if isinstance(inverse, CreatedTable) and inverse.oid in self._tables
        }
        if not created:
            return {}
        numbers = {self._tables[oid].name: number for oid, number in created.items()}
        changes = (inverse.after for _, inverse in inverses if isinstance(inverse, ChangedTable))
        # The foreign keys of the tables that the transaction has altered, as far as its inverses mention them.
        own_keys = {(table.oid, key.name) for table in changes for key in list_foreign_keys(table)}
        obstacles, children = {}, []
        for table in self._tables.values():
            if table.oid in created:
                # A rollup is a table of aggregates. It is all that remains of the source rows that have expired.
                if table.rollup is not None and table.rollup.has_expired_rows:
                    obstacles[created[table.oid]] = "rows have expired into it"
            elif keys := [key for key in list_foreign_keys(table) if key.target in numbers]:
                # An older table refers to a new one, and loses that key. Unless the transaction has added the key
                # itself, the new table has to stay.
                children.append(table.change_foreign_keys(lambda key: None if key.target in numbers else key))
                foreign = (key for key in keys if (table.oid, key.name) not in own_keys)
                obstacles |= {numbers[key.target]: "a foreign key refers to it" for key in foreign}
        self.state = drop_tables(with_definitions(self.state, children), [self._tables[oid].uuid for oid in created])
        return obstacles

    def _undo_step(self, step: UndoStep, destroyed: Collection[Subject]) -> None:
        """Apply a step's inverses. ``destroyed`` has what later steps have changed for good. Raises CrateError."""
        for inverse in step.inverses:
            if isinstance(inverse, ChangedTable) and self._find_table(inverse.after.oid) is not None:
                # A step that has loosened a constraint guards its whole table, and the parent of a foreign key. The
                # constraint comes back without a check of the rows. So the step stays if a later one has changed the
                # columns concerned for good, or anything in the parent.
                columns = {WHOLE, *(column.oid for column in (*inverse.needed_columns, *inverse.after.columns))}
                guarded_tables = [oid for oid, column in step.guarded if column == WHOLE]
                for oid, column in destroyed:
                    is_parent = oid != inverse.after.oid
                    if oid in guarded_tables and (column in columns or is_parent):
                        raise VersionConflict("its rows have been changed for good since")
            self._undo(inverse, step)

    def _find_table(self, oid: int) -> TableDefinition | None:
        """Return a table as the attempt has left it so far, or None if it has been dropped."""
        entry = self.state.tables.get(self._tables[oid].uuid) if oid in self._tables else None
        return None if entry is None else entry.definition

    def _run(self, command: Command) -> None:
        self.state = self._apply(self.state, command)

    def _undo(self, inverse: Inverse, step: UndoStep) -> None:
        match inverse:
            case CreatedTable():
                pass  # It has been dropped with the others.
            case ChangedTable():
                if (table := self._find_table(inverse.after.oid)) is not None:
                    self._restore_table(table, inverse)
            case RenamedRelation():
                self._rename_back(inverse)
            case RenamedType():
                if any(type_oid(kind) == inverse.oid for kind in self.state.user_types()):
                    self._run(commands.RenameType(name=inverse.after, oid=inverse.oid, new_name=inverse.before.name))
            case ChangedView():
                self._restore_view(inverse)
            case ChangedSequence():
                self._restore_sequence(inverse, step)
            case ChangedObject():
                self._restore_object(inverse, step)
            case ChangedSchema(name=name) if inverse.is_created and not inverse.was_in_use:
                self._run(commands.DropSchema(names=(name,), if_exists=True))
            # Only the declaration changes: a dropped schema is declared again, and a schema that had relations before
            # CREATE SCHEMA keeps them.
            case ChangedSchema(name=name):
                schemas = set(self.state.schemas) - {name} if inverse.is_created else {*self.state.schemas, name}
                self.state = replace(self.state, schemas=tuple(sorted(schemas)))
            case ChangedPrivileges():
                self._restore_privileges(inverse)
            case _:
                assert_never(inverse)

    def _restore_table(self, table: TableDefinition, change: ChangedTable) -> None:
        """Take a change of a table's definition back, unless something that the former definition needs is gone."""
        before, restored = self.state, restore_definition(table, change)
        if restored == table:
            return
        if not all(key in before.sequences or key in before.objects for key in change.needed_objects):
            raise VersionConflict("something that it used has been dropped since")
        if names := {index.name for index in restored.sorted_indexes} - {index.name for index in table.sorted_indexes}:
            if not names.isdisjoint(list_taken_names(before, table.name.schema, without_table=table.name)):
                raise VersionConflict("another relation has the name of the index")
        for key in set(list_foreign_keys(restored)) - set(list_foreign_keys(table)):
            self._check_parent(key, restored)
        self._run(commands.ChangeTable(definition=restored))
        # The command drops the foreign keys of other tables whose target it removes. An undo must not cause that.
        for old, new in pair_tables(before, self.state):
            if old and new and old.oid != table.oid and len(list_foreign_keys(new)) < len(list_foreign_keys(old)):
                raise VersionConflict("a foreign key refers to it")
        # A table may have shrunk to one shard for a unique index that the change added. It gets its shards back.
        for verification in change.after.unverified:
            if verification not in change.before.unverified:
                self.state = grow_back(self.state, table, verification, ())

    def _check_parent(self, key: ForeignKey, child: TableDefinition) -> None:
        """Raise VersionConflict if the table or the columns to which a returning foreign key refers are gone."""
        entry = self.state.table(key.target)
        stored = None if entry is None else entry.definition
        parent = child if key.target == child.name else stored
        if parent is None or not all(map(parent.column, key.target_columns)):
            raise VersionConflict(f'what the foreign key "{key.name}" referred to is gone')

    def _rename_back(self, change: RenamedRelation) -> None:
        if relation_oid(self.state, change.after) == change.oid:
            self._run(
                commands.RenameTable(
                    name=change.after, new_name=change.before.name, keeps_key_name=change.keeps_key_name
                )
            )
        elif self._find_table(change.oid) is not None or self._find_view(change.oid) is not None:
            raise VersionConflict("it has been renamed again")

    def _find_view(self, oid: int) -> ViewDefinition | None:
        return next((view for view in self.state.views.values() if view.oid == oid), None)

    def _restore_view(self, change: ChangedView) -> None:
        """Drop a view that the transaction has created, or bring back one that it has replaced or dropped."""
        if change.after is not None:
            if (current := self._find_view(change.after.oid)) is None:
                return
            if current != change.after:
                raise VersionConflict("a later statement has changed the view")
        if (view := change.before) is None:
            assert change.after is not None
            self._run(commands.DropView(names=(change.after.name,)))
            return
        if change.after is None and relation_exists(self.state, view.name):
            raise VersionConflict("another relation has its name")
        if not has_owner(self.state.roles, view.owner):  # The next user of that name would own it.
            raise VersionConflict("its owner has been dropped since")
        for source in view.sources:
            table = self.state.table(source.name)
            lacks_columns = table is not None and not all(map(table.definition.column, source.columns))
            if lacks_columns or relation_oid(self.state, source.name) is None:
                raise VersionConflict("what the view read is gone")
        self.state = replace(self.state, views={**self.state.views, str(view.name): view})

    def _restore_sequence(self, change: ChangedSequence, step: UndoStep) -> None:
        """Drop a sequence that the transaction has created, or bring back one that it has altered or dropped."""
        state, old, new = self.state, change.before, change.after
        if new is not None and new.key not in state.sequences:
            return
        if new is not None and state.sequences[new.key] != new:
            raise VersionConflict("a later statement has changed the sequence")
        if old is None:
            assert new is not None
            self._refuse_later_views(new.name, step)
            self._run(commands.DropSequences(keys=(new.key,)))
            return
        if (new is None or new.name != old.name) and relation_exists(state, old.name):
            raise VersionConflict("another relation has its name")
        counters = state.counters
        if new is None and change.counter is not None:
            # The new epoch makes the nodes discard the ranges that they had reserved.
            counters = {**counters, old.key: replace(change.counter, epoch=change.counter.epoch + 1)}
        self.state = replace(state, sequences={**state.sequences, old.key: old}, counters=counters)

    def _restore_object(self, change: ChangedObject, step: UndoStep) -> None:
        """Drop a type or function that the transaction has created, or bring back the one that it has removed."""
        old, new = change.before, change.after
        if new is not None:
            if (current := self.state.objects.get(new.key)) is None:
                return
            # An enum that has only got further labels since is still the type that the step created.
            is_same_type = isinstance(new, UserType) and list(map(type_oid, current.types)) == [type_oid(new.type)]
            if current != new and not is_same_type:
                raise VersionConflict("a later statement has replaced it")
            if old is None:
                self._refuse_later_views(new.name, step)
                self._run(commands.DropObjects(objects=(current,)))
                return
        assert old is not None
        if new is None and old.key in self.state.objects:
            raise VersionConflict("another object has its name")
        self.state = replace(self.state, objects={**self.state.objects, old.key: old})

    def _refuse_later_views(self, name: RelationName, step: UndoStep) -> None:
        """Raise VersionConflict if a view that is newer than a sequence, type or function has its name in its text."""
        # Oids only rise, so a view from ``next_oid`` on was created after the step.
        if any(view.oid >= step.next_oid and may_reference(view.sql, name.name) for view in self.state.views.values()):
            raise VersionConflict("a view uses it")

    def _restore_privileges(self, change: ChangedPrivileges) -> None:
        """Revoke what the step has granted, and grant again what it has revoked.

        A privilege does not return if its relation is gone or a later one has its key. The id tells the role from a
        later one of the same name.
        """
        role = self.state.roles.get(change.role)
        if role is None or role.id != change.role_id:
            return
        privileges = {privilege.key: privilege for privilege in role.privileges if privilege not in change.added}
        for privilege in change.removed:
            on = privilege.on
            if not on.relation or relation_exists(self.state, RelationName(on.schema, on.relation)):
                privileges.setdefault(privilege.key, privilege)
        role = replace(role, privileges=tuple(privileges[key] for key in sorted(privileges)))
        self.state = replace(self.state, roles={**self.state.roles, role.name: role})

    def _find_stranded_readers(self) -> Reasons:
        """Return the steps that have given a name to something which a later view reads by that name.

        If the transaction has renamed ``a`` to ``b``, and another session has created a view of ``b``, the undo would
        leave that view *stranded* without its table. The rename therefore stays.
        """
        steps = [step for step in self._steps if step.number not in self.staying]
        # These views used the name before the step gave it to anything, so the undo only returns them to that state.
        earlier = {oid for step in steps for oid in step.earlier_readers}
        known = {oid: sources for oid, _, sources in list_readers(self._start) if oid not in earlier}
        stranded: set[Subject] = set()
        for oid, _, sources in list_readers(self.state):
            # A view with other sources has been restored, or has followed a rename.
            for source in sources if known.get(oid) == sources else ():
                stranded.update(_list_moved(self._start, self.state, source.name, source.columns))
        naming = (step for step in steps if not stranded.isdisjoint((*step.created, *step.renamed)))
        return {step.number: "a view reads it" for step in naming}


def _list_moved(
    before: ClusterState, after: ClusterState, name: RelationName, columns: Iterable[str]
) -> Iterator[Subject]:
    """Yield what the names of a relation and its columns stood for in one state, but do not in the other."""
    if (oid := relation_oid(before, name)) is None:
        return
    if relation_oid(after, name) != oid:
        yield oid, WHOLE
    elif (old := before.table(name)) is not None and (new := after.table(name)) is not None:
        for column in filter(None, map(old.definition.column, columns)):
            if (same_name := new.definition.column(column.name)) is None or same_name.oid != column.oid:
                yield oid, column.oid


def _explain(error: CrateError) -> str:
    """Return why an inverse was refused. The messages of commands may name objects that the user may not see."""
    # The reasons that this package gives begin with a small letter.
    is_own = type(error) is VersionConflict and error.message[:1].islower()
    return error.message if is_own else "later changes depend on it, or are in its way"
