"""``cratepy import-postgres`` and ``cratepy import-cratedb``: one importer with two sources.

``importing`` has the steps that all imports share. The packages ``postgres`` and ``cratedb`` each read their source's
catalog, and copy and compare its rows. docs/architecture/dumps.md explains the design.
"""
