"""Statements of any size for each construct that can be nested or listed, over the tables of
``tests.sql.plan.building``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

#: Returns a statement whose length is proportional to the argument.
Construct = Callable[[int], str]


def nest(template: str, innermost: str, levels: int) -> str:
    """Nest a template ``levels`` times around ``innermost``.

    ``@`` is the inner text, and ``#`` the number of the level.
    """
    text = innermost
    for level in range(levels):
        text = template.replace("#", str(level)).replace("@", text)
    return text


def _selected(template: str, innermost: str = "a") -> Construct:
    return lambda size: f"SELECT {nest(template, innermost, size)} AS v FROM ta"


def _condition(template: str) -> Construct:
    return lambda size: f"SELECT id FROM ta WHERE {nest(template, 'a > 0', size)}"


def _query(template: str, outer: str = "SELECT * FROM (@) q WHERE x > 0") -> Construct:
    return lambda size: outer.replace("@", nest(template, "SELECT id, x FROM ta", size))


def _chain(step: str, last: str = "SELECT * FROM @ WHERE x > 0", first: str = "SELECT id, x FROM ta") -> Construct:
    def build(size: int) -> str:
        steps = "".join(f", w{n + 1} AS ({step.replace('@', f'w{n}')})" for n in range(size))
        return f"WITH w0 AS ({first}){steps} {last.replace('@', f'w{size}')}"

    return build


def _listed(statement: str, item: str, separator: str = ", ") -> Construct:
    return lambda size: statement.replace("@", separator.join(item.replace("#", str(n + 1)) for n in range(size)))


NESTED_EXPRESSIONS: Final[dict[str, Construct]] = {
    "simple case": _selected("CASE @ WHEN 1 THEN 2 WHEN 2 THEN 1 END"),
    "simple case of constants": _selected("CASE @ WHEN 1 THEN 2 WHEN 2 THEN 1 END", "1"),
    "simple case of floats": _selected("CASE @ WHEN 1 THEN x WHEN g THEN 1 END", "x"),
    "case in when": _selected("CASE a WHEN @ THEN 2 WHEN 2 THEN 1 END"),
    "case in else": _selected("CASE WHEN a = # THEN g ELSE @ END"),
    "case in condition": _selected("CASE WHEN @ = 1 THEN 2 WHEN g = 2 THEN 1 END"),
    "boolean case": _condition("CASE WHEN @ THEN g > # WHEN id = 2 THEN a < 3 ELSE x > 1 END"),
    "if": _condition("if(@, g > #, x > 1)"),
    "between": _condition("(@) BETWEEN false AND true"),
    "between columns": _condition("(@) NOT BETWEEN (g > #) AND (id > 1)"),
    "between symmetric": _condition("(g > #) BETWEEN SYMMETRIC (@) AND true"),
    "in constants": _condition("(@) IN (true, NULL)"),
    "in columns": _condition("(@) IN (g > #, id > 1, false)"),
    "in arrays": _condition("[@] IN ([true], [g > #])"),
    "any": _condition("(@) = ANY ([true, g > #])"),
    "nullif": _selected("nullif(@, #)"),
    "coalesce": _selected("coalesce(@, g + #)"),
    "coalesce of nullif": _selected("coalesce(id, nullif(@, #), g)"),
    "boolean coalesce": _condition("coalesce(@, g > #)"),
    "is distinct from": _condition("(@) IS DISTINCT FROM (g > #)"),
    "is not distinct from": _condition("(@) IS NOT DISTINCT FROM (g > #)"),
    "is true": _condition("(@) IS NOT TRUE"),
    "greatest": _selected("greatest(@, g, #)"),
    "and, or": _condition("(@ OR g = #) AND id > #"),
    "and, or that can fail": _condition("(@ OR 10 / g = #) AND 10 / id > #"),
    "casts": _condition("(@)::text::boolean"),
    "cast and comparison": _condition("(@)::text = 't'"),
    "subscript": _selected("[@, g][1]"),
    "object": _selected("{k = @}['k']"),
    "row order": _condition("(@, g) < (true, #)"),
    "row in": _condition("(@, g) IN ((true, #), (false, 1))"),
    "row is null": _condition("(@, g) IS NULL"),
    "calls": _selected("lower(@)", "b"),
    "arithmetic": _selected("(@ + g) % 7"),
    "float comparison": _selected("CASE WHEN floor(@) = 1 THEN x ELSE 2 END", "x"),
    "substr": _selected("length(substr(b, @, 2))"),
    "like": _selected("CASE WHEN @ LIKE '%' THEN b ELSE 'x' END", "b"),
    "date_trunc": _selected("date_trunc('month', @)", "a::timestamp"),
    "group key": lambda size: f"{_selected('CASE @ WHEN 1 THEN 2 WHEN 2 THEN 1 END')(size)} GROUP BY 1 ORDER BY 1",
    "join condition": lambda size: (
        f"SELECT c FROM ta LEFT JOIN tb ON {nest('(@) BETWEEN (a > #) AND (c > #)', 'a < c', size)}"
    ),
}

NESTED_QUERIES: Final[dict[str, Construct]] = {
    "doubling with": _chain("SELECT id, x + x AS x FROM @"),
    "adding with": _chain("SELECT id, x + 1 AS x FROM @"),
    "doubling and sorted": _chain("SELECT id, x + x AS x FROM @", "SELECT * FROM @ ORDER BY x"),
    "doubling over a sort": _chain("SELECT id, x + x AS x FROM @", first="SELECT id, x FROM ta ORDER BY x LIMIT 5"),
    "doubling and joined": _chain("SELECT id, x + x AS x FROM @", "SELECT c FROM @ JOIN tb ON x = c WHERE x > 0"),
    "doubling of two columns": _chain("SELECT id + x AS id, id - x AS x FROM @"),
    "doubling with filters": _chain("SELECT id, x * x AS x FROM @ WHERE x > 1"),
    "doubling group keys": _chain("SELECT max(id) AS id, x + x AS x FROM @ GROUP BY 2"),
    "doubling in unions": _chain("SELECT id, x + x AS x FROM @ UNION ALL SELECT id, x FROM ta"),
    "doubling objects": _chain("SELECT id, {p = x, q = x}['p'] AS x FROM @"),
    "case over subqueries": _query("SELECT id, CASE x WHEN 1 THEN 2 WHEN 2 THEN x END AS x FROM (@) q"),
    "limits": _query("SELECT id, x FROM (@) q ORDER BY x, id LIMIT 9# OFFSET 1"),
    "distinct": _query("SELECT DISTINCT id, x FROM (@) q"),
    "distinct aggregates": _query("SELECT count(DISTINCT id) AS id, sum(DISTINCT x) + avg(x) AS x FROM (@) q"),
    "windows": _query("SELECT id, sum(x) OVER (ORDER BY id) AS x FROM (@) q"),
    "set operations": _query("(@) EXCEPT SELECT id, x FROM ta UNION SELECT c, # FROM tb"),
    "joins": _query("SELECT q.id, q.x FROM (@) q JOIN tb ON q.id = tb.c"),
    "outer joins": _query("SELECT id, q.x FROM (@) q FULL JOIN tb USING (id)"),
    "scalar subqueries": _selected("(SELECT max(@) FROM ta)"),
    "scalar subqueries in between": _condition("(SELECT bool_or(@) FROM ta) BETWEEN false AND true"),
    "subqueries in values": _selected("(SELECT max(col1) FROM (VALUES (@), (#)) v)", "1"),
    "subqueries in rows": _condition("((SELECT bool_or(@) FROM ta), g) < (true, #)"),
    "in subqueries": _condition("id IN (SELECT id FROM ta WHERE @)"),
    "not in subqueries": _condition("a NOT IN (SELECT g FROM ta WHERE @)"),
    "in subquery as operand": _condition("(@) IN (SELECT c > # FROM tb)"),
    "correlated exists": _query("SELECT id, x FROM (@) q WHERE EXISTS (SELECT 1 FROM tb WHERE c = q.id) OR x > #", "@"),
    "correlated not in": _query("SELECT id, x FROM (@) q WHERE x NOT IN (SELECT c FROM tb WHERE tb.id < q.id)"),
    "integers in unions": _chain(
        "SELECT id + 1 AS id, x FROM @ UNION ALL SELECT id, x FROM ta", "SELECT * FROM @ WHERE id > 0"
    ),
    "nested correlation": lambda size: (
        "SELECT id FROM ta t0 WHERE "
        + "".join(f"EXISTS (SELECT 1 FROM ta t{n + 1} WHERE t{n + 1}.a < t{n}.a OR " for n in range(size))
        + "g > 0"
        + ")" * size
    ),
}

LISTS: Final[dict[str, Construct]] = {
    "select list": _listed("SELECT @ FROM ta", "a + # AS c#"),
    "aggregates": _listed("SELECT g, @ FROM ta GROUP BY g", "max(a + #) AS c#"),
    "distinct aggregate list": _listed("SELECT @ FROM ta", "count(DISTINCT a + #) AS c#"),
    "window list": _listed("SELECT @ FROM ta", "sum(a + #) OVER (ORDER BY id) AS c#"),
    "group keys": _listed("SELECT count(*) FROM ta GROUP BY @", "a + #"),
    "sort keys": _listed("SELECT id FROM ta ORDER BY @", "a % #"),
    "branches": _listed("SELECT CASE a + g @ END AS v FROM ta", "WHEN # THEN id", " "),
    "in list": _listed("SELECT id FROM ta WHERE a + 1 IN (@)", "g + #"),
    "row list": _listed("SELECT id FROM ta WHERE (a + 1, g) IN (@)", "(#, #)"),
    "conjunction": _listed("SELECT id FROM ta WHERE @", "a <> #", " AND "),
    "disjunction that can fail": _listed("SELECT id FROM ta WHERE @", "a * # = g", " OR "),
    "coalesce list": _listed("SELECT coalesce(@) AS v FROM ta", "a + #"),
    "union": _listed("@", "SELECT a FROM ta WHERE g = #", " UNION ALL "),
    "correlated exists list": _listed("SELECT @ FROM ta", "EXISTS (SELECT 1 FROM tb WHERE c < ta.x + #) AS c#"),
    "subquery list": _listed("SELECT @ FROM ta", "(SELECT max(c) + # FROM tb) AS c#"),
    "values with subqueries": _listed("VALUES @", "((SELECT max(c) + # FROM tb))"),
    "correlated list": _listed("SELECT @ FROM ta", "(SELECT c FROM tb WHERE c < ta.a + # LIMIT 1) AS c#"),
    "join list": _listed("SELECT ta.id FROM ta @", "JOIN tb t# ON t#.id = ta.id", " "),
    "join using list": _listed("SELECT id FROM ta @", "FULL JOIN tb t# USING (id)", " "),
}

#: Statements whose meaning doubles at each level, with a part of the message that refuses them.
INHERENTLY_EXPONENTIAL: Final[dict[str, tuple[Construct, str]]] = {
    "with queries read twice": (_chain("SELECT * FROM @ UNION ALL SELECT * FROM @"), "expand to more than"),
    "columns": (_chain("SELECT *, * FROM @", "SELECT 1 FROM @"), "compiling it takes more than"),
    "keys of objects": (_chain("SELECT id, {p = x, q = x} AS x FROM @", "SELECT id FROM @"), "keys"),
    "correlated scalars": (
        _query("SELECT id, (SELECT max(c) + q.x FROM tb WHERE c < q.id) AS x FROM (@) q"),
        "correlated subqueries need more than",
    ),
}
