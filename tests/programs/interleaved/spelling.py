"""Spells the values and conditions of one statement, either plainly or as subqueries and joins of equal value.

The statement calls its table ``t``. The table ``numbers`` never changes, and has each number in both ``k`` and ``v``.
"""

NUMBERS = range(30)


class Speller:
    """Chooses a spelling with ``random``, or always the plain one if that is None."""

    def __init__(self, random):
        self._random = random
        self._joins = []

    def take_joins(self, keyword):
        """Return the clause with the relations that the conditions so far need, such as `` USING numbers j0``."""
        joins, self._joins = self._joins, []
        return f"{keyword} {', '.join(joins)}" if joins else ""

    def spell_value(self, value):
        return self._choose(
            value,
            f"(SELECT {value}::int)",
            f"(SELECT v FROM numbers WHERE k = {value})",
            f"(SELECT max(v) FROM numbers WHERE v <= {value})",
        )

    def spell_operation(self, column, operator, value, *, may_join=False):
        """Spell an arithmetic operation or a comparison."""
        match self._choose("value", "value", "correlated", *["join"] * may_join):
            case "correlated":
                return f"(SELECT {column} {operator} v FROM numbers WHERE k = {value})"
            case "join":
                return f"{column} {operator} {self._join(f'(VALUES ({value}::int))', ' (v)')}.v"
        return f"{column} {operator} {self.spell_value(value)}"

    def spell_condition(self, column, operator, value, *, may_join=False):
        match self._choose("operation", "operation", "exists", *["in"] * (operator == "="), *["join"] * may_join):
            case "exists":
                return f"EXISTS (SELECT 1 FROM numbers WHERE k = {value} AND {column} {operator} v)"
            case "in":
                return f"{column} IN (SELECT k FROM numbers WHERE v = {value})"
            case "join":
                alias = self._join("numbers")
                return f"{alias}.k = {value} AND {column} {operator} {alias}.v"
        return self.spell_operation(column, operator, value, may_join=may_join)

    def spell_keys(self, ids, shop, *, may_join=False):
        """Spell a condition for the rows with these different ids. ``shop`` is None unless it is part of the key."""
        listed = ", ".join(ids)
        match self._choose("values", "values", "in", *["join"] * may_join):
            case "join":
                rows = ", ".join(f"({value}::int, {shop or 0}::int)" for value in ids)
                alias = self._join(f"(VALUES {rows})", " (k, v)")
                return f"t.id = {alias}.k" + (f" AND t.shop = {alias}.v" if shop else "")
            case "in":
                condition = f"t.id IN (SELECT v FROM numbers WHERE {self._choose('k', 'v')} IN ({listed}))"
            case _ if len(ids) == 1:
                condition = f"t.id = {self.spell_value(listed)}"
            case _:
                condition = f"t.id IN ({', '.join(map(self.spell_value, ids))})"
        return condition + (f" AND t.shop = {self.spell_value(shop)}" if shop else "")

    def _choose(self, plain, *others):
        return plain if self._random is None else self._random.choice((plain, *others))

    def _join(self, relation, columns=""):
        alias = f"j{len(self._joins)}"
        self._joins.append(f"{relation} {alias}{columns}")
        return alias
