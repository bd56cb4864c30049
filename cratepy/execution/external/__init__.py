"""Reads and writes data outside the cluster: files, web servers, object stores and foreign databases.

Start with `service.py`, the entry point for scans. `foreign.py` reads foreign tables, and `files/` implements COPY and
the table functions that read files. Connections to other hosts are opened by `cratepy.outbound`.
"""
