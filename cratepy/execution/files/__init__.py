"""Files into rows and rows into files: COPY, and ``read_csv`` and its kin."""
