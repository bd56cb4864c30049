"""Runs snapshot policies on the master, and keeps the record of each repository's last good snapshot true."""
