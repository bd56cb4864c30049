"""Checks the privileges for statements that do not refer to an existing relation.

Statements on relations are checked when their names are resolved (``catalog.relation`` and ``catalog.table``). Every
kind of statement is listed here nevertheless, so that none can be forgotten. These checks precede the analysis, so that
its errors reveal nothing to a user who may not run the statement. :mod:`cratepy.model.plan.authorization` later checks
what the finished plan would change.
"""

from __future__ import annotations

from typing import assert_never

from cratepy.errors import MissingPrivilege
from cratepy.model.catalog.names import DEFAULT_SCHEMA, SUPERUSER
from cratepy.sql.analyze.context import Context
from cratepy.sql.parse import statement_tree, tree


def check_statement_privileges(context: Context, node: statement_tree.Statement) -> None:
    """Raise MissingPrivilege if the user lacks a cluster-level privilege that this kind of statement requires.

    Only a superuser may run COPY TO into files. Privileges on relations and schemas are checked elsewhere.
    """
    access = context.catalog.access
    if access.is_superuser:
        return
    match node:
        case (
            statement_tree.CreateRoleNode()
            | statement_tree.DropRoleNode()
            | statement_tree.CreateTokenNode()
            | statement_tree.DropTokenNode()
            | statement_tree.PrivilegesNode()
            | statement_tree.AlterClusterStatement()
            | statement_tree.PublicationNode()
            | statement_tree.CreateSubscriptionNode()
            | statement_tree.AlterSubscriptionNode()
            | statement_tree.DropReplicationNode()
            | statement_tree.ForeignNode()
        ):
            access.require("AL")
        case statement_tree.AlterRoleNode():
            if node.name != access.user:
                access.require("AL")
        case statement_tree.SetStatement():
            if node.scope.startswith("global"):
                access.require("AL")
        case statement_tree.ResetStatement():
            if node.is_global:
                access.require("AL")
        case statement_tree.NoOperation():
            if node.tag == "ANALYZE" and not context.has_postgres_profile:  # It has no effect, and migrations run it.
                access.require("AL")
        case statement_tree.CreateSchemaNode(name=(name,)) if name == access.database:
            access.require("DDL", name)
        case statement_tree.CreateSchemaNode(name=(name,)) if name == DEFAULT_SCHEMA and access.database:
            pass  # The dump of a database has this reserved schema, which is never created.
        case (
            statement_tree.CreateAnalyzerNode()
            | statement_tree.DropAnalyzerNode()
            | statement_tree.CreateSchemaNode()
            | statement_tree.CreateSnapshotPolicyNode()
            | statement_tree.AlterSnapshotPolicyNode()
            | statement_tree.DropSnapshotPolicyNode()
            | statement_tree.CreateRepositoryNode()
            | statement_tree.AlterRepositoryNode()
            | statement_tree.DropRepositoryNode()
            | statement_tree.CreateSnapshotNode()
            | statement_tree.DropSnapshotNode()
            | statement_tree.VerifySnapshotNode()
        ):
            access.require("DDL")
        case statement_tree.RestoreSnapshotNode():
            access.require("DDL")
            if not {"all", "metadata", "usermanagement"}.isdisjoint(section.lower() for section in node.sections):
                access.require("AL")  # these sections restore users and privileges
        case (
            tree.Query()
            | statement_tree.CreateTableNode()
            | statement_tree.CreateViewNode()
            | statement_tree.CreateMaterializedViewNode()
            | statement_tree.RefreshMaterializedViewNode()
            | statement_tree.CreateDatabaseNode()
            | statement_tree.DropDatabaseNode()
            | statement_tree.DropNode()
            | statement_tree.AlterTableNode()
            | statement_tree.SwapTablesNode()
            | statement_tree.InsertNode()
            | statement_tree.UpdateNode()
            | statement_tree.DeleteNode()
            | statement_tree.MergeNode()
            | statement_tree.WithNode()
            | statement_tree.RefreshNode()
            | statement_tree.OptimizeNode()
            | statement_tree.SequenceNode()
            | statement_tree.FunctionNode()
            | statement_tree.CreateBlobTableNode()
            | statement_tree.CreateTypeNode()
            | statement_tree.AddLabelNode()
            | statement_tree.RenameTypeNode()
            | statement_tree.CommentNode()
            | statement_tree.CreateIndexNode()
            | statement_tree.ChangeIndexNode()
            | statement_tree.RuleStatement()
        ):
            pass  # checked when their relations, or the schema of a new one, are resolved
        case statement_tree.CopyFromNode():
            access.require("FILES")
        case statement_tree.CopyToNode():
            raise MissingPrivilege(f"Only '{SUPERUSER}' may write files")
        case statement_tree.ExplainStatement() | statement_tree.DeclareStatement():
            pass  # the inner statement is checked
        case (
            statement_tree.ScriptNode()
            | statement_tree.RoutineNode()
            | statement_tree.PrepareNode()
            | statement_tree.ExecuteNode()
        ):
            pass  # the statements that they run are checked
        case statement_tree.ReadPublicationNode():
            pass  # checked at execution time, for each table that it reads
        case statement_tree.KillStatement():
            pass  # affects only the user's own jobs
        case (
            statement_tree.ShowStatement()
            | statement_tree.TransactionStatement()
            | statement_tree.DeallocateStatement()
            | statement_tree.FetchStatement()
            | statement_tree.CloseStatement()
            | statement_tree.CopyStreamNode()
            | statement_tree.UnsupportedCopyNode()
        ):
            pass  # these affect only the session, or no existing object
        case _:
            assert_never(node)
