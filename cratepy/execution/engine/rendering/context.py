"""Holds the state of rendering one fragment as SQL: the parameters and kernels that the SQL refers to.

It also hides values from the engine's optimizer, by calls such as ``greatest(c3)`` that change no value.

The *engine* is DataFusion, and a *fragment* is the part of a plan that one node runs in it. A *kernel*, or UDF, is a
Python function that the engine calls for each batch of rows.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import field
from typing import TYPE_CHECKING, Any, Final

import pyarrow as pa

from cratepy import limits
from cratepy.errors import CrateError
from cratepy.execution.engine.kernels import (
    FragmentStatus,
    as_udf,
)
from cratepy.execution.engine.layout import BATCH_ROWS, LONG_BATCH_ROWS
from cratepy.execution.engine.rendering.repetition import (
    RepetitionTracker,
)
from cratepy.execution.engine.rendering.string_copies import TextCopy
from cratepy.functions.evaluate import NO_COLUMNS, evaluate_expression
from cratepy.model.plan.expressions import (
    Expression,
    Parameter,
    SubqueryValue,
)
from cratepy.model.plan.plans import StatementContext
from cratepy.plan_analysis import can_raise
from cratepy.plan_analysis.volatility import is_volatile
from cratepy.support.records import dataclass

if TYPE_CHECKING:
    from datafusion import ScalarUDF
    from datafusion.user_defined import WindowUDF

#: A dummy argument for kernels that have none. Its length gives them the number of rows.
ROW_COUNTER: Final = "random()"


@dataclass(slots=True)
class RenderContext:
    """The state of rendering one fragment as SQL: the parameter values, kernels and window functions that the SQL
    refers to.
    """

    context: StatementContext
    #: The state of the run that all kernels of the fragment share.
    status: FragmentStatus
    #: The memory that a kernel over whole groups may use at a time.
    memory_bytes: int = limits.ENGINE_MEMORY_BYTES
    parameters: dict[str, Any] = field(default_factory=dict)
    kernels: list[ScalarUDF] = field(default_factory=list)
    #: Functions that take much time or memory per row shorten the batches.
    batch_rows_max: int = LONG_BATCH_ROWS
    #: True if the SQL calls ``xxhash64``, which a session has only on request.
    has_hashes: bool = False
    window_functions: list[WindowUDF] = field(default_factory=list)
    #: The total size of the constants that were evaluated for the fragment.
    constant_bytes: int = 0
    #: The total size of the constants in the SQL. The engine may repeat each of them for every row of a batch.
    literal_bytes: int = 0
    #: The size of those that are query parameters, which the engine copies while it plans.
    parameter_bytes: int = 0
    #: Whether large constants become UDFs instead. That saves the copies, but the engine treats them like columns.
    shares_constants: bool = False
    #: The item of a select list that is being rendered.
    selected: Expression | None = None
    #: The number of constants in the SQL that may contain U+0000.
    nul_constants: int = 0
    #: The enclosing expression of string-copying functions, while its arguments are being rendered.
    text_copy: TextCopy | None = None
    #: Objects whose ``id()`` is part of a kernel's key. They are kept alive so that the id is not reused.
    keep_alive: list[Any] = field(default_factory=list)
    #: Limits how often the SQL repeats an operand, and how deeply it nests.
    repetition: RepetitionTracker = field(default_factory=RepetitionTracker)
    _known_kernels: dict[Any, str] = field(default_factory=dict)
    #: How often each operand has been compared with constants. The empty string counts aggregated constants.
    _disguise_counts: Counter[str] = field(default_factory=Counter)

    def add_parameter(self, scalar: Any) -> str:
        """Register an Arrow scalar as a query parameter and return its placeholder."""
        name = f"p{len(self.parameters) + 1}"
        self.parameters[name] = scalar
        return f"${name}"

    def disguise_operand(self, operand: str) -> str:
        """Disguise an operand that is compared with constants, differently each time, to prevent two wrong
        optimizations.

        The engine merges tests of the same operand into one value list and simplifies ``x IN (1) AND x IN (2)`` to
        false, although it is NULL if ``x`` is; under NOT that yields a wrong row. It also skips sorting by a column
        that was found equal to a constant, even if an outer join has since added NULLs to it. It does not recognize
        that ``greatest(x)`` is ``x``.
        """
        return self._disguise(operand, operand)

    def disguise_constant(self, constant: str) -> str:
        """Disguise a constant argument of an aggregate, differently each time, so that the aggregate gets a unique
        name.

        The engine names an aggregate after its argument's value and refuses two columns of the same name, such as for 2
        as an integer and as a bigint.
        """
        return self._disguise(constant, "")

    def _disguise(self, operand: str, key: str) -> str:
        """Wrap SQL in a combination of no-op ``least`` and ``greatest`` calls that is different each time ``key`` is
        used.
        """
        self._disguise_counts[key] += 1
        number = self._disguise_counts[key]
        # The calls spell the count in binary, so their depth grows only with its logarithm. The counts 1 to 4 give
        # greatest(x), least(x), greatest(greatest(x)) and greatest(least(x)).
        while number:
            number -= 1
            operand = f"least({operand})" if number % 2 else opaque(operand)
            number //= 2
        return operand

    def add_kernel(
        self,
        key: Any,
        make: Callable[[], Callable[..., Any]],
        arguments: Sequence[Any],
        result: Any,
        *,
        is_volatile: bool = False,
        is_light: bool = False,
        checks_sizes: bool = False,
    ) -> str:
        """Register the Python function that ``make`` builds as an engine UDF (a kernel) and return its SQL name.

        Calls with equal keys share one kernel. ``is_light`` says that the kernel takes nanoseconds per row. It is
        ignored unless the result is of a primitive Arrow type. Shorten the batches unless the kernel is light or
        ``checks_sizes`` is set.
        """
        if not (checks_sizes or (is_light and pa.types.is_primitive(result))):
            self.batch_rows_max = min(self.batch_rows_max, BATCH_ROWS)
        name = self._known_kernels.get(key)
        if name is None:
            name = f"k{len(self.kernels) + 1}"
            self.kernels.append(
                as_udf(name, make(), arguments, result, self.status, is_volatile=is_volatile, checks_sizes=checks_sizes)
            )
            self._known_kernels[key] = name
        return name

    def may_fail(self, expression: Expression) -> bool:
        """Return True if evaluating the expression can raise an error for a row of the fragment."""
        return can_raise.may_fail(expression, self._constant_raises)

    def _constant_raises(self, expression: Expression) -> bool:
        """Return True if evaluating this constant expression raises a CrateError.

        Parameters, subquery values and volatile expressions are not evaluated, and give False.
        """
        if isinstance(expression, Parameter | SubqueryValue) or is_volatile(expression):
            return False
        try:
            evaluate_expression(expression, NO_COLUMNS, self.context)
        except CrateError:
            return True
        return False


def opaque(sql: str) -> str:
    """Wrap SQL in a free no-op call, so that the optimizer knows neither what the value equals nor how
    it is ordered.
    """
    return f"greatest({sql})"
