"""Reads what an import has printed."""

INSERTS = "Left out, so inserts will fail or store other values"
ANSWERS = "Left out, so answers change or statements fail"
UNCHECKED = "Copied but not compared, so check these yourself"
HARMLESS = "Left out, but harmless"


def read_lists(output):
    """Return the subjects of each list by its heading, in the order in which the lists were printed."""
    lists = {}
    for line in output.splitlines():
        if line.startswith("  "):
            lists[next(reversed(lists))].add(line.strip().partition(":")[0])
        elif line.endswith(":"):
            lists[line[:-1]] = set()
    return lists
