"""Collects the entries of the audit log on one node. :mod:`cratepy.statements.audit_writer` writes them to the table.

See docs/architecture/security.md#the-audit-log.
"""
