"""Programs in which several sessions take turns on the same rows."""
