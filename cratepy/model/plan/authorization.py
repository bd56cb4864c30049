"""Checks a user's privileges against what a plan or a cluster command would change.

The compiler calls :func:`authorize_plan` for every statement, so a statement whose analysis forgets a check is still
refused. The executor calls it again if the cluster state has changed since. Each kind of plan and of command has a
rule here: a kind without one fails mypy, and is refused at run time.

Reads are checked where names are resolved (``sql.analyze.catalog``), because a view is read with its owner's
privileges. An error names an object only if the statement named it or the user can see it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final, assert_never

from cratepy.errors import DependentObjects, MissingPrivilege, ObjectInUse
from cratepy.model.catalog.catalog_objects import (
    CatalogObject,
    ForeignServer,
    ForeignTable,
    Receiver,
    RuleGroup,
    UserFunction,
    UserMapping,
    UserType,
)
from cratepy.model.catalog.cold_tier import INGEST_COLD_REPOSITORY
from cratepy.model.catalog.foreign_keys import list_enforced_keys
from cratepy.model.catalog.names import SUPERUSER, RelationName, quote_identifier
from cratepy.model.catalog.retention import COLD_REPOSITORY
from cratepy.model.catalog.roles import Access, Permission
from cratepy.model.catalog.schema import NO_ACTION, ForeignKey, TableDefinition
from cratepy.model.catalog.sequences import SequenceDefinition
from cratepy.model.cluster import commands
from cratepy.model.cluster.dependencies import find_dependents, find_tables_with_default
from cratepy.model.cluster.publications import OWNER_PERMISSIONS, Publication, Subscription
from cratepy.model.cluster.state import ClusterState
from cratepy.model.cluster.view_dependencies import find_broken_views, find_filled_view, find_protected_views
from cratepy.model.plan import plans
from cratepy.model.settings.cluster_settings import AUDIT_SETTINGS

#: The permissions that expose a table's rows. DML does so through the row counts of writes with a WHERE.
_ROW_PERMISSIONS: Final[tuple[Permission, ...]] = ("DQL", "DML")


def authorize_plan(plan: plans.Plan, state: ClusterState, access: Access) -> None:
    """Raise an error if the plan changes something that the user may not change.

    Raises MissingPrivilege or ObjectInUse, or RelationUnknown or SchemaUnknown if a named object is hidden from the
    user.
    """
    if access.is_superuser:
        return
    match plan:
        case plans.ExplainPlan(analyze=plans.ExplainedWrite() as write):
            authorize_plan(write.plan, state, access)
        case plans.QueryPlan() | plans.DeclarePlan() | plans.ExplainPlan():
            pass  # These only read.
        case plans.InsertPlan():
            if not _owns_view(access, state, plan.table_uuid):
                _authorize_insert(plan, access)
        case plans.UpdatePlan() | plans.DeletePlan():
            if not _owns_view(access, state, plan.table_uuid):
                _require(access, "DML", plan.table)
        case plans.KeyUpdatePlan():
            authorize_plan(plan.update, state, access)
        case plans.MultiStepPlan():
            for step in plan.steps:
                authorize_plan(step, state, access)
        case plans.CopyFromPlan():
            access.require("FILES")
            _authorize_insert(plan.insert, access)
            # The readers parse the options later, so whatever is not plainly false counts as true here.
            if str(plan.options.get("overwrite_duplicates", False)).lower() not in ("false", "f"):
                _require(access, "DML", plan.table)
        case plans.CopyToPlan():
            raise MissingPrivilege(f"Only '{SUPERUSER}' may write files")
        case (
            plans.CommandPlan()
            | plans.RolePlan()
            | plans.CreateTableAsPlan()
            | plans.ConstraintPlan()
            | plans.UniquePlan()
            | plans.AddColumnsPlan()
            | plans.CreateMaterializedViewPlan()
        ):
            authorize_command(plan.command, state, access)
        case plans.RefreshViewPlan():
            _require(access, "DDL", plan.view)
        case plans.ChangeHistoryPlan() | plans.ExtendViewPlan():
            _require(access, "DDL", plan.view)
            dump = plan.dump if isinstance(plan, plans.ChangeHistoryPlan) else None
            view = state.table(plan.view)
            if view is None or not (_owns_view(access, state, view.definition.uuid) or (dump and access.may("AL"))):
                raise MissingPrivilege(f"Only the owner of materialized view '{plan.view}' may change it")
            if dump is not None:
                _require(access, "DDL", dump)
        case plans.RefreshPlan():
            _require_on_tables(access, "DQL", state, plan.tables)
        case plans.OptimizePlan():
            _require_on_tables(access, "DDL", state, plan.tables)
        case plans.ResizePlan():
            _require_on_tables(access, "DDL", state, (plan.table_uuid,))
            if isinstance(plan.settings, commands.AlterTableSettings):
                _authorize_cold_repository(plan.settings.settings, state, access)
        case plans.RewritePlan():
            _require(access, "DDL", plan.target.name)
            if not plan.conversion.new_values or plan.new_indexes:
                _require(access, "DQL", plan.target.name)  # Its errors quote the values of rows.
            _authorize_changed_table(plan.target, state, access)
        case plans.PutRepositoryPlan() | plans.DropSnapshotPlan() | plans.VerifySnapshotPlan():
            access.require("DDL")
        case plans.ReleaseLostClusterPlan():
            access.require("DDL")
            access.require("AL")
        case plans.CreateSnapshotPlan():
            access.require("DDL")
            _require_on_tables(access, "DDL", state, plan.relations)
        case plans.RestoreSnapshotPlan():
            # The snapshot's contents are checked after it has been read: see authorize_restored_table.
            access.require("DDL")
            for table in plan.tables or ():
                _require(access, "DDL", table.name)
        case plans.ImportSchemaPlan():
            access.require("AL")
            refuse_denied_name(access, RelationName(plan.schema, ""))
        case plans.ReceiverTestPlan():
            access.require("DDL", plan.name.schema)
        case plans.ClusterPlan() | plans.SubscribePlan():
            access.require("AL")
        case (
            plans.ScriptPlan()
            | plans.RoutinePlan()
            | plans.PreparePlan()
            | plans.ExecutePlan()
            | plans.CopyStreamPlan()
        ):
            pass  # The session compiles the statements that these stand for.
        case plans.KillPlan() | plans.ReadPublicationPlan() | plans.SessionCallsPlan():
            pass  # The job, table or sequence is a run-time value, and is checked when it is known.
        case (
            plans.SetPlan()
            | plans.ResetPlan()
            | plans.ShowPlan()
            | plans.TransactionPlan()
            | plans.DeallocatePlan()
            | plans.FetchPlan()
            | plans.ClosePlan()
            | plans.NoOperationPlan()
        ):
            pass  # These change only the user's own session.
        case _:
            assert_never(plan)


def authorize_command(command: commands.Command, state: ClusterState, access: Access) -> None:
    """Raise an error if the user may not run this cluster command. The errors are those of :func:`authorize_plan`."""
    if access.is_superuser:
        return
    match command:
        case commands.CreateTable():
            _authorize_new_table(command.definition, state, access)
        case commands.DropTable():
            _require(access, "DDL", command.name)
            _authorize_dependent_views((command.name,), state, access, cascade=command.cascade)
        case commands.AlterTableSettings():
            _require(access, "DDL", command.name)
            _authorize_cold_repository(command.settings, state, access)
        case commands.RenameTable():
            _require(access, "DDL", command.name)
        case commands.MovePartition():
            _require_on_tables(access, "DDL", state, (command.table_uuid,))
            if (entry := state.current(command.table_uuid)) is not None and entry.definition.partition is not None:
                table_repository = state.tables[entry.definition.partition.table_uuid].definition.settings.get(
                    COLD_REPOSITORY
                )
                if command.repository != table_repository:
                    _authorize_cold_repository({COLD_REPOSITORY: command.repository}, state, access)
        case commands.AddColumns():
            _require_on_tables(access, "DDL", state, (command.table_uuid,))
            if (entry := state.current(command.table_uuid)) is not None:
                keys = (key for column in command.columns for key in column.foreign_keys)
                _authorize_keys(entry.definition.name, keys, access, has_values=False)
        case commands.RerouteShard():
            _require_on_tables(access, "DDL", state, (command.table_uuid,))
        case commands.ChangeTable():
            _require_on_tables(access, "DDL", state, (command.definition.uuid,))
            _authorize_changed_table(command.definition, state, access)
        case commands.SwapTables():
            _authorize_swap(command, state, access)
        case commands.CreateView(view=view):
            is_replaced = command.or_replace and str(view.name) in state.views
            access.require("DDL", view.name.schema, view.name.name if is_replaced else "")
            replaced = state.views.get(str(view.name))
            if view.owner != access.user and (replaced is None or replaced.owner != view.owner):
                _authorize_new_owner(view.owner, "view", access)
        case commands.DropView() | commands.DropMaterializedViews():
            _require_on_all(access, "DDL", command.names)
            _authorize_dependent_views(command.names, state, access, cascade=command.cascade)
        case commands.CreateSchema(is_database=True):
            authorize_database(command.name, access.without_database())
        case commands.DropSchema(is_database=True):
            for schema in command.names:
                authorize_database(schema, access.without_database())
                _authorize_drop_schema(schema, state, access.without_database(), cascade=True)
        case commands.CreateSchema() if command.name in state.databases:
            access.require("DDL", command.name)  # Tools empty a database by dropping and creating its schema.
        case commands.CreateSchema():
            access.require("DDL")
            _require_on_all(access, "DDL", (RelationName(command.name, ""),))
        case commands.DropSchema():
            for schema in command.names:
                _authorize_drop_schema(schema, state, access, cascade=command.cascade)
        case commands.CreateSequence():
            access.require("DDL", command.name.schema)
        case commands.DropSequences():
            _authorize_drop_sequences(_find_sequences(state, command.keys), state, access, cascade=command.cascade)
        case commands.SetCounter():
            for sequence in _find_sequences(state, (command.key,)):
                access.require("DDL", *sequence.privilege_target)
        case commands.PutObjects():
            _authorize_new_objects(command.objects, access)
            for group in command.objects:
                if isinstance(group, RuleGroup) and group.owner != access.user:
                    if not group.differs_only_by_pause(state.objects.get(group.key)):
                        _authorize_new_owner(group.owner, "rule group", access)
        case commands.RenameType():
            access.require("DDL", command.name.schema)
        case commands.DropObjects():
            _authorize_drop_objects(command.objects, state, access)
        case (
            commands.CreateAnalyzer() | commands.DropAnalyzer() | commands.DropRepository() | commands.ForgetDeletions()
        ):
            access.require("DDL")
        case commands.CreateSnapshotPolicy(policy=policy):
            access.require("DDL")
            permanent = (table.definition.name for table in state.tables.values() if table.definition.is_permanent)
            _require_on_all(
                access, "DDL", permanent if policy.tables is None else (table.name for table in policy.tables)
            )
        case commands.AlterSnapshotPolicy() | commands.DropSnapshotPolicy():
            access.require("DDL")
            if (known := state.snapshot_policies.get(command.name)) is not None and known.owner != access.user:
                access.require("AL")
        case commands.BeginRestore():
            _authorize_restore(command, state, access)
        case commands.SetClusterSettings():
            access.require("AL")
            if not AUDIT_SETTINGS.isdisjoint(command.settings):
                raise MissingPrivilege(f"Only '{SUPERUSER}' may change the settings of the audit log")
        case commands.CreateRole() | commands.DropRole() | commands.GrantRoles():
            access.require("AL")
        case commands.AlterRole():
            if command.name != access.user:
                access.require("AL")
            elif command.limits:
                raise MissingPrivilege(f"User '{access.user}' may not change their own limits")
        case commands.CreateToken() | commands.DropToken():
            access.require("AL")
        case commands.ChangePrivileges():
            access.require("AL")
            for privilege in command.privileges:  # A grantor can only pass on what the grantor has.
                access.require(privilege.permission, privilege.on.schema, privilege.on.relation)
        case commands.CreatePublication(publication=publication):
            _authorize_published_tables(publication.tables or (), state, access)
        case commands.AlterPublication():
            _require_owner(access, "publication", state.publications.get(command.name))
            _authorize_published_tables(command.tables, state, access)
        case commands.DropPublication():
            _require_owner(access, "publication", state.publications.get(command.name))
        case commands.EnableSubscription() | commands.DropSubscription():
            _require_owner(access, "subscription", state.subscriptions.get(command.name))
        case (
            commands.CreatePartitions()
            | commands.DropPartitions()
            | commands.DropUnfilledTable()
            | commands.KeepTable()
            | commands.MarkTransactional()
            | commands.RecordedCommand()
            | commands.RecordIntent()
            | commands.RollBackSteps()
            | commands.ChangeUndoLog()
            | commands.AnnounceWrite()
            | commands.ReserveNumbers()
            | commands.PutRepository()
            | commands.BeginSnapshot()
            | commands.AbortSnapshot()
            | commands.ReportRepositoryWait()
            | commands.EndSnapshot()
            | commands.BeginPolicyRun()
            | commands.RecordUpkeep()
            | commands.CorrectLastGood()
            | commands.RecordDataAge()
            | commands.StoreConsoleLogin()
            | commands.RecordRetention()
            | commands.SetDumpHolds()
            | commands.EndRestore()
            | commands.BeginRefresh()
            | commands.EndRefresh()
            | commands.ExpireRows()
            | commands.SealRows()
            | commands.RestoreHistory()
            | commands.EndVerification()
            | commands.BeginResize()
            | commands.AdjustShards()
            | commands.BeginRewrite()
            | commands.AdvanceResize()
            | commands.ReportShardMove()
            | commands.AdvanceMoves()
            | commands.UpdateColdOwner()
            | commands.RecordColdFiles()
            | commands.ReportMirrors()
            | commands.CreateSubscription()
            | commands.SyncSubscription()
            | commands.RetireNodes()
            | commands.RetryFailedShards()
            | commands.ShardsStarted()
            | commands.ShardFailed()
            | commands.CopyStale()
            | commands.AllocateDelayed()
            | commands.CopiesFound()
            | commands.PrimariesOutdated()
            | commands.MoveCopies()
            | commands.DiskFilled()
        ):
            # Nodes send these for themselves, or while they run a plan that has its own rule. No plan holds one.
            raise MissingPrivilege(f"User '{access.user}' may not send the command {type(command).__name__}")
        case _:
            assert_never(command)


def authorize_restored_table(
    source: TableDefinition, target: RelationName, state: ClusterState, access: Access
) -> None:
    """Raise MissingPrivilege if the user may not restore this table, or if the target name would expose its rows.

    Privileges follow a renamed table, so they are checked both for its current name and for its name in the snapshot.
    """
    present = state.current(source.uuid)
    for name in (source.name,) if present is None else (source.name, present.definition.name):
        _require_on_all(access, "DDL", (name,))
        can_read_copy = any(access.may(permission, target.schema, target.name) for permission in _ROW_PERMISSIONS)
        if name != target and (can_read_copy or access.is_denied("DQL", name.schema, name.name)):
            _require_on_all(access, "DQL", (name,))


def refuse_denied_name(access: Access, name: RelationName) -> None:
    """Raise MissingPrivilege if the user is denied AL or DDL on the name of a foreign or subscribed table.

    Only an explicit DENY counts. Otherwise AL on the cluster is sufficient, which the caller must check.
    """
    permissions: tuple[Permission, ...] = ("AL", "DDL")
    for permission in permissions:
        if access.is_denied(permission, name.schema, name.name):
            _require_on_all(access, permission, (name,))


def _authorize_insert(plan: plans.InsertPlan, access: Access) -> None:
    """Require INSERT. Changing a stored row also takes DML, and returning the new rows takes DML or DQL."""
    _require(access, "INSERT", plan.table)
    if plan.conflict is not None and plan.conflict.assignments and not access.is_ingest:
        _require(access, "DML", plan.table)
    if plan.returning and not access.may("DQL", plan.table.schema, plan.table.name):
        _require(access, "DML", plan.table)


def _authorize_new_table(table: TableDefinition, state: ClusterState, access: Access) -> None:
    """Require the privilege to create the table, and DML on the sequences that its defaults use."""
    access.require_to_create_table(table.name)
    _authorize_cold_repository(table.settings, state, access)
    keys = (key for key in list_enforced_keys(table) if key.target != table.name)
    _authorize_keys(table.name, keys, access, has_values=False)
    # LIKE copies defaults, and each insert into the new table would advance their sequences.
    defaults = {column.default_sql for column in table.columns if column.default_sql}
    used = [sequence for sequence in state.all_sequences() if sequence.default_sql in defaults] if defaults else []
    _require_on_all(access, "DML", (RelationName(*sequence.privilege_target) for sequence in used))


def _authorize_keys(child: RelationName, keys: Iterable[ForeignKey], access: Access, *, has_values: bool) -> None:
    """Require what the new foreign keys of a table will do with the system's rights, even if they are NOT VALID.

    An enforced key keeps its parents from being deleted, which takes DDL on their table. Its errors tell a writer of
    either table the values of the other, and its actions change the children. Only a user who can neither read nor
    write the two tables, as for migrations, may do without those privileges, and only for columns without values.
    """
    for key in (key for key in keys if key.is_enforced):
        _require_on_all(access, "DDL", (key.target,))
        names = (child, key.target)
        permissions: tuple[Permission, ...] = (*_ROW_PERMISSIONS, "INSERT")
        held = (access.may(permission, name.schema, name.name) for permission in permissions for name in names)
        if has_values or any(held):
            _require_on_all(access, "DQL", names)
            if not {key.on_update, key.on_delete} <= {NO_ACTION, "RESTRICT"}:
                _require_on_all(access, "DML", (child,))


def _is_same_key(old: ForeignKey, new: ForeignKey) -> bool:
    """Return True if an enforced key does what it did before. One statement renames either the key or a column."""
    has_same_columns = (old.columns, old.target_columns) == (new.columns, new.target_columns)
    has_same_effect = (old.target, old.on_update, old.on_delete) == (new.target, new.on_update, new.on_delete)
    return has_same_effect and (has_same_columns or old.name == new.name)


def _authorize_cold_repository(settings: Mapping[str, object], state: ClusterState, access: Access) -> None:
    """Require DDL on the cluster to send rows to a repository, as for a snapshot, unless it is the one for agents."""
    if (name := settings.get(COLD_REPOSITORY)) is not None and name != state.setting(INGEST_COLD_REPOSITORY):
        access.require("DDL")


def _owns_view(access: Access, state: ClusterState, table_uuid: str) -> bool:
    """Return True if the table is a materialized view that the user owns, or the staging table of one.

    A refresh writes to it as that user. The analyzer refuses such a write in any other session.
    """
    table = state.tables.get(table_uuid)
    if table is None or not (table.definition.is_staging or table.definition.materialized):
        return False
    view = state.look_up(find_filled_view, table_uuid)
    return view is not None and view.owner == access.user


def _adds_check(old: TableDefinition, new: TableDefinition) -> bool:
    """Return True if a table gets a CHECK that it lacks. Renaming a column changes the text of its checks too."""
    names = {column.oid: column.name for column in old.columns}
    if any(names.get(column.oid, column.name) != column.name for column in new.columns):
        return not {check.name for check in new.checks} <= {check.name for check in old.checks}
    return not {check.sql for check in new.checks} <= {check.sql for check in old.checks}


def _authorize_changed_table(new: TableDefinition, state: ClusterState, access: Access) -> None:
    """Check a table's new constraints and owner, and refuse to change what a hidden materialized view reads."""
    table = state.current(new.uuid)
    if table is None:
        return
    old = table.definition
    known = list_enforced_keys(old)
    added = (key for key in list_enforced_keys(new) if not any(_is_same_key(earlier, key) for earlier in known))
    _authorize_keys(old.name, added, access, has_values=True)
    if _adds_check(old, new) and access.is_denied("DQL", old.name.schema, old.name.name):
        _require(access, "DQL", old.name)  # Even with NOT VALID, it answers a question about each updated row.
    if old.materialized and new.materialized and old.materialized.owner != new.materialized.owner:
        _authorize_new_owner(new.materialized.owner, "materialized view", access)
    _refuse_hidden_views((name for name, _ in find_broken_views(state, old, new)), access)


def _authorize_new_owner(owner: str, kind: str, access: Access) -> None:
    """Require AL to give a view away, which implies the privileges of every user but the superuser."""
    if owner == SUPERUSER or not access.may("AL"):
        raise MissingPrivilege(f"Only '{SUPERUSER}' may change the owner of a {kind}")


def _authorize_dependent_views(
    names: Collection[RelationName], state: ClusterState, access: Access, *, cascade: bool
) -> None:
    """Check the materialized views that depend on dropped relations. With CASCADE, the user needs DDL on them."""
    views = [view.name for view in find_protected_views(state, names)]
    if cascade:
        _require_on_all(access, "DDL", views)
    _refuse_hidden_views(views, access)


def _refuse_hidden_views(views: Iterable[RelationName], access: Access) -> None:
    """Raise DependentObjects if the user cannot see one of the materialized views that are in a statement's way.

    The master refuses the statement too, but its error would name the view.
    """
    if not all(access.sees(name.schema, name.name) for name in views):
        raise DependentObjects("The statement would break a materialized view that reads the relation")


def _authorize_swap(command: commands.SwapTables, state: ClusterState, access: Access) -> None:
    """Check the privileges for swapping two tables.

    Privileges stay with the names, so a swap must not move rows to a name on which the user has more privileges.
    """
    moves = [(command.source, command.target), (command.target, command.source)]
    for name, _ in moves:
        _require(access, "DDL", name)
    for old, new in moves[:1] if command.drops_source else moves:
        for permission in (*_ROW_PERMISSIONS, "INSERT"):
            if access.may(permission, new.schema, new.name):
                _require(access, permission, old)
    source, target = state.table(command.source), state.table(command.target)
    for before, after in ((source, target), (target, source)):
        if before is not None and after is not None:
            broken = find_broken_views(state, before.definition, after.definition)
            _refuse_hidden_views((name for name, _ in broken), access)
    if command.drops_source:
        _authorize_dependent_views((command.source,), state, access, cascade=False)


def authorize_database(name: str, access: Access) -> None:
    """Require DDL on the schema of a database, which need not exist."""
    if not access.may("DDL", name):
        grant = f"GRANT ALL ON SCHEMA {quote_identifier(name)} TO {quote_identifier(access.user)}"
        raise MissingPrivilege(f"Missing 'DDL' privilege for user '{access.user}' on the database. It needs {grant}")


def _authorize_drop_schema(schema: str, state: ClusterState, access: Access, *, cascade: bool) -> None:
    """Require DDL on the schema and, with CASCADE, on the relations and sequences in it."""
    access.require("DDL", schema)
    if not cascade:
        return  # The master drops the schema only if it is empty.
    names = state.list_relation_names(schema)
    _require_on_all(access, "DDL", names)
    _authorize_dependent_views(names, state, access, cascade=True)
    objects = [known for known in state.objects.values() if known.name.schema == schema]
    sequences = [sequence for sequence in state.sequences.values() if sequence.name.schema == schema]
    _authorize_drop_sequences(sequences, state, access, cascade=True)
    _refuse_hidden_dependents(objects, state, access)


def _find_sequences(state: ClusterState, keys: Collection[str]) -> list[SequenceDefinition]:
    return [sequence for sequence in state.all_sequences() if sequence.key in keys]


def _authorize_drop_sequences(
    sequences: Collection[SequenceDefinition], state: ClusterState, access: Access, *, cascade: bool
) -> None:
    """Require DDL on the sequences and, with CASCADE, on the tables whose defaults use them.

    Without CASCADE, raise ObjectInUse if a table hidden from the user has such a default.
    """
    for sequence in sequences:
        access.require("DDL", *sequence.privilege_target)
    tables = [table.name for table in find_tables_with_default(state, sequences)]
    if cascade:
        _require_on_all(access, "DDL", tables)  # Their columns lose the default.
    elif not all(access.sees(name.schema, name.name) for name in tables):
        raise ObjectInUse("Cannot drop a sequence that the default of a column uses")


def _authorize_new_objects(objects: Collection[CatalogObject], access: Access) -> None:
    """Require the privileges to create each catalog object, including PYTHON for a Python function."""
    for known in objects:
        _authorize_object(known, access)
        if isinstance(known, UserFunction) and known.language == "python":
            access.require("PYTHON")
        if isinstance(known, Receiver) and not access.may("AL"):
            access.require("FILES")


def _authorize_drop_objects(objects: Collection[CatalogObject], state: ClusterState, access: Access) -> None:
    """Require the privileges to drop each catalog object, and refuse if a hidden object depends on one."""
    for known in objects:
        _authorize_object(known, access)
    _refuse_hidden_dependents(objects, state, access)
    tables = [known.name for known in objects if isinstance(known, ForeignTable)]
    _authorize_dependent_views(tables, state, access, cascade=False)


def _authorize_object(known: CatalogObject, access: Access) -> None:
    """Require DDL on the schema for its own objects, and AL for a foreign table, server or user mapping."""
    match known:
        case UserType() | UserFunction() | RuleGroup() | Receiver():
            _require_on_all(access, "DDL", (RelationName(known.name.schema, ""),))
        case ForeignTable():
            access.require("AL")
            refuse_denied_name(access, known.name)
        case ForeignServer() | UserMapping():
            access.require("AL")
        case _:
            assert_never(known)


def _refuse_hidden_dependents(objects: Iterable[CatalogObject], state: ClusterState, access: Access) -> None:
    """Raise ObjectInUse if one of the objects is used by an object that the user cannot see.

    The master also refuses to drop an object that is in use, but its error would name the hidden dependent.
    """
    for known in objects:
        if not all(access.sees(name.schema, name.name) for name, _ in find_dependents(state, known)):
            raise ObjectInUse(f"Cannot drop {known.key}. It is in use by another object")


def _authorize_restore(command: commands.BeginRestore, state: ClusterState, access: Access) -> None:
    """Require the privileges for the tables, views, objects, roles and settings that a restore brings in."""
    access.require("DDL")
    if command.roles or command.settings or any(isinstance(known, RuleGroup) for known in command.objects):
        access.require("AL")
    tables = [table.definition.name for table in command.tables]
    _require_on_all(access, "DDL", (*tables, *(view.name for view in command.views)))
    # A partition that is restored into an existing table adds rows to that table.
    denied = (name for name in dict.fromkeys(tables) if access.is_denied("INSERT", name.schema, name.name))
    _require_on_all(access, "INSERT", (name for name in denied if state.table(name) is not None))
    _authorize_new_objects([known for known in command.objects if state.objects.get(known.key) != known], access)


def _authorize_published_tables(oids: Collection[int], state: ClusterState, access: Access) -> None:
    """Require AL, and the privileges of a publication's owner on each table with one of these oids."""
    access.require("AL")
    names = [table.definition.name for table in state.tables.values() if table.definition.oid in oids]
    for permission in OWNER_PERMISSIONS:
        _require_on_all(access, permission, names)


def _require_owner(access: Access, kind: str, found: Publication | Subscription | None) -> None:
    """Raise MissingPrivilege unless the user has AL and owns the publication or subscription, if it exists."""
    access.require("AL")
    if found is not None and found.owner != access.user:
        raise MissingPrivilege(f"A {kind} can only be changed by the owner or a superuser")


def _require(access: Access, permission: Permission, name: RelationName) -> None:
    """Raise an error unless the user has the permission on a relation that the statement names.

    The error may name it.
    """
    access.require(permission, name.schema, name.name)


def _require_on_all(access: Access, permission: Permission, names: Iterable[RelationName]) -> None:
    """Raise MissingPrivilege unless the user has the permission on all of the objects.

    The statement may not have named them, so the error names none of them.
    """
    if not all(access.may(permission, name.schema, name.name) for name in names):
        raise MissingPrivilege(
            f"Missing '{permission}' privilege for user '{access.user}' on an object that the statement affects"
        )


def _require_on_tables(access: Access, permission: Permission, state: ClusterState, uuids: Iterable[str]) -> None:
    """Raise MissingPrivilege unless the user has the permission on the tables or partitions with these uuids.

    Tables that have been dropped are skipped.
    """
    tables = filter(None, map(state.current, uuids))
    _require_on_all(access, permission, (table.definition.name for table in tables))
