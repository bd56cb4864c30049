"""The front end for PromQL: it parses a query, and finds the tables that hold its samples."""
