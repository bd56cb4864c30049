"""Expands the template of a label or an annotation for one alert.

The values of labels are only ever data: nothing that an expansion produces is parsed again. An expansion counts its
steps and the lengths of its strings, so it ends within the limits whatever the template does.
"""

from __future__ import annotations

from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain
from typing import Any, Final

from cratepy import limits
from cratepy.errors import SQLParseError
from cratepy.functions.templates import syntax
from cratepy.functions.templates.library import FUNCTIONS, Function, call_function
from cratepy.functions.templates.printing import print_value
from cratepy.functions.templates.syntax import Branch, Inclusion, Jump, Node, Operand, Pipeline
from cratepy.functions.templates.values import Failure, Struct, check_length, name_type, read_field
from cratepy.resources.work_budget import spend_work

#: The steps of one expansion, of about two microseconds each, and its calls of ``query``.
ALERT_TEMPLATE_STEPS_MAX: Final = 50_000
ALERT_TEMPLATE_QUERIES_MAX: Final = 32
#: Returns the labels and the value of each series of an instant query. What it raises passes through the expansion.
RunQuery = Callable[[str], Sequence[tuple[Mapping[str, str], float]]]
#: The variables in scope. The dot is one of them.
_Scope = ChainMap[str, Any]
#: The rough time of a step in nanoseconds, and the characters of a string that count as one.
_STEP_NS: Final = 2_000
_STEP_CHARACTERS: Final = 16


@dataclass(frozen=True, slots=True)
class Template:
    """A parsed template. Threads may share it."""

    nodes: list[Node]
    definitions: Mapping[str, list[Node]]

    def expand(
        self,
        *,
        labels: Mapping[str, str],
        value: float,
        external_labels: Mapping[str, str] | None = None,
        external_url: str = "",
        query: RunQuery | None = None,
    ) -> str:
        """Return the text for an alert. Raises SQLParseError."""
        if len(self.nodes) == 1 and isinstance(self.nodes[0], str):
            return self.nodes[0]
        values = dict(labels), dict(external_labels or {}), external_url, float(value)
        alert = Struct(dict(zip(syntax.ALERT_VARIABLES.values(), values, strict=True)))
        scope: _Scope = ChainMap({".": alert, "$": alert, **dict(zip(syntax.ALERT_VARIABLES, values, strict=True))})
        expansion = _Expansion(self.definitions, external_url, query)
        try:
            expansion.run(self.nodes, scope, 0)
        except Failure as failure:
            raise SQLParseError(str(failure)[: limits.PROMQL_MESSAGE_CHARS_MAX]) from None
        return "".join(expansion.output)


def parse_template(text: str) -> Template:
    """Parse a template. Raises SQLParseError, which names what is wrong or not supported."""
    if len(text) > limits.ALERT_TEMPLATE_CHARS_MAX:
        raise SQLParseError(f"Invalid template: it is longer than {limits.ALERT_TEMPLATE_CHARS_MAX} characters")
    spend_work(len(text) * _STEP_NS // 2)
    try:
        parser = syntax.Parser(text)
        return Template(parser.parse(), parser.definitions)
    except Failure as failure:
        raise SQLParseError(f"Invalid template: {str(failure)[: limits.PROMQL_MESSAGE_CHARS_MAX]}") from None


class _Expansion:
    def __init__(self, definitions: Mapping[str, list[Node]], external_url: str, query: RunQuery | None) -> None:
        self._definitions = definitions
        self._external_url = external_url
        self._query = query
        self._steps = self._length = self._queries = 0
        self.output: list[str] = []

    def run(self, nodes: Sequence[Node], scope: _Scope, depth: int) -> Jump | None:
        """Write nodes to the output, and return the ``break`` or ``continue`` that has ended them early."""
        syntax.check_depth(depth)
        self._spend(1 + len(nodes))
        for node in nodes:
            match node:
                case str():
                    self._write(node)
                case Pipeline():
                    value = self._run_pipeline(node, scope, depth)
                    if not node.variables:
                        self._write("<no value>" if value is None else print_value(value))
                case Branch():
                    if jump := self._run_branch(node, scope.new_child(), depth + 1):
                        return jump
                case Inclusion():
                    value = node.pipeline and self._run_pipeline(node.pipeline, scope, depth)
                    self.run(self._definitions[node.name], ChainMap({".": value, "$": value}), depth + 1)
                case Jump():
                    return node
        return None

    def _spend(self, steps: int) -> None:
        self._steps += steps
        if self._steps > ALERT_TEMPLATE_STEPS_MAX:
            raise Failure(f"the template takes more than {ALERT_TEMPLATE_STEPS_MAX} steps")
        spend_work(steps * _STEP_NS)

    def _write(self, text: str) -> None:
        self._length += len(text)
        check_length(self._length)
        self.output.append(text)

    def _run_branch(self, branch: Branch, scope: _Scope, depth: int) -> Jump | None:
        value = self._run_pipeline(branch.pipeline, scope, depth)
        if branch.keyword == "range":
            self._spend(_weigh(value))
            for key, item in _list_entries(value):
                # In "range $key, $item := …", as in "range $item := …", the last variable gets the item.
                for name, assigned in zip(reversed(branch.pipeline.variables), (item, key), strict=False):
                    _find_variable(scope, name)[name] = assigned
                if self.run(branch.body, scope.new_child({".": item}), depth) == Jump("break"):
                    break
        elif value:
            if branch.keyword == "with":
                scope["."] = value
            return self.run(branch.body, scope, depth)
        return None if value else self.run(branch.otherwise, scope, depth)

    def _run_pipeline(self, pipeline: Pipeline, scope: _Scope, depth: int) -> Any:
        syntax.check_depth(depth)
        piped: list[Any] = []  # The previous result becomes the last argument: "x | f a" means "f a x".
        for first, *rest in pipeline.commands:
            if not rest and not piped:
                piped = [self._evaluate(first, scope, depth)]
            elif first.kind == "function" and not first.fields:
                arguments = (self._evaluate(operand, scope, depth) for operand in rest)
                piped = [self._call(first.value, chain(arguments, piped))]
            else:
                raise Failure("only a function can take arguments")
        for name in pipeline.variables:
            (scope if pipeline.declares else _find_variable(scope, name))[name] = piped[0]
        return piped[0]

    def _evaluate(self, operand: Operand, scope: _Scope, depth: int) -> Any:
        self._spend(1 + len(operand.fields))
        value = operand.value
        match operand.kind:
            case "dot":
                value = scope["."]
            case "variable":
                value = _find_variable(scope, value)[value]
            case "function":
                value = self._call(value, ())
            case "pipeline":
                value = self._run_pipeline(value, scope, depth + 1)
        for name in operand.fields:
            value = read_field(value, name)
        return value

    def _call(self, name: str, lazy_arguments: Iterable[Any]) -> Any:
        arguments = []
        for argument in lazy_arguments:
            arguments.append(argument)
            if (name == "or" and argument) or (name == "and" and not argument):
                break
        function = FUNCTIONS.get(name) or self._bind_function(name)
        self._spend(function.steps + sum(map(_weigh, arguments)))
        result = call_function(name, function, arguments)
        self._spend(_weigh(result))
        return result

    def _bind_function(self, name: str) -> Function:
        match name:
            case "query":
                return Function(self._run_query, (str,))
            case "externalURL":
                return Function(lambda: self._external_url, ())
            case "pathPrefix":  # The /alerts of https://example.org/alerts.
                return Function(lambda: "".join(self._external_url.split("//", 1)[-1].partition("/")[1:]), ())
        # The arguments of "and" and "or" end with the one that decides.
        return Function(lambda *values: values[-1], takes_more=True)

    def _run_query(self, text: str) -> list[Struct]:
        self._queries += 1
        if self._query is None:
            raise Failure("no queries can be run here")
        if self._queries > ALERT_TEMPLATE_QUERIES_MAX:
            raise Failure(f"the template runs more than {ALERT_TEMPLATE_QUERIES_MAX} queries")
        self._spend(len(series := self._query(text)))
        return [Struct({"Labels": dict(labels), "Value": float(value)}) for labels, value in series]


def _weigh(value: Any) -> int:
    """Return the steps that a pass over a value counts as."""
    if isinstance(value, str):
        return len(value) // _STEP_CHARACTERS
    return len(value) if isinstance(value, list | dict) else 0


def _find_variable(scope: _Scope, name: str) -> Any:
    """Return the innermost of a scope's mappings that has a variable."""
    for variables in scope.maps:
        if name in variables:
            return variables
    raise Failure(f'undefined variable "{name}"')


def _list_entries(value: Any) -> Iterable[tuple[Any, Any]]:
    if isinstance(value, dict):
        return sorted(value.items())
    if type(value) is int:
        return enumerate(range(value))
    if value is None or isinstance(value, list):
        return enumerate(value or ())
    raise Failure(f"range can't iterate over a {name_type(type(value))}")
