"""Reads and writes data outside the cluster: files, web servers, object stores and foreign databases.

`service.py` is the entry point for scans. `access_policy.py` decides which hosts a statement may connect to,
`foreign.py` reads foreign tables, and `files/` implements COPY and the table functions that read files.
"""
