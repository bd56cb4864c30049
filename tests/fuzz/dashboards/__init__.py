"""The grammar "dashboards": queries that return with other values, on tables of many blocks that change meanwhile."""
