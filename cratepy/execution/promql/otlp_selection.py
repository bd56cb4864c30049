"""Turns the matchers of a selector into tests for the stored series of OTLP, whose names and labels are computed.

::

  http_duration_seconds_count     metric is one that can get this name, such as "http.duration"
  {k8s_pod="a"}                   attributes['k8s.pod'] = 'a' OR resource['k8s.pod'] = 'a'

The tests are necessary but not sufficient. The labels of the series that pass them are tested afterwards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa

from cratepy.errors import ParsingError
from cratepy.functions.promql import otlp_names
from cratepy.functions.promql.matchers import list_accepted, matches_missing_label, select_values
from cratepy.model.plan.promql import NAME_LABEL, LabelMatcher
from cratepy.resources.work_budget import spend_work
from cratepy.storage.series.selectors import FindOptions, ListKeys, Options, ValueTest

#: The rough time in nanoseconds for naming a metric.
_METRIC_NS: Final = 10_000
#: The labels that come from the buckets and quantiles of the rows.
_ROW_LABELS: Final = ("le", "quantile")

#: Returns the test of a matcher for the object with this source and its key, which holds strings.
MakeTest = Callable[[LabelMatcher, str, str], ValueTest]
#: The source of each field of the input, or None for one that is no stored column.
Sources = Mapping[str, str | None]


def check_metrics(source: str | None, matchers: Sequence[LabelMatcher]) -> list[ValueTest]:
    """Return a test for the metrics that can have a selected name, unless that may be the one that any row has."""
    name_matchers = tuple([matcher for matcher in matchers if matcher.name == NAME_LABEL])
    if source is None or select_values(name_matchers, [otlp_names.TARGET_INFO]):
        return []
    return [ValueTest(source=source, evaluate=partial(_may_have_name, name_matchers), name=("OTLP", name_matchers))]


def _may_have_name(matchers: Sequence[LabelMatcher], metrics: pa.Array) -> np.ndarray:
    spend_work(_METRIC_NS * len(metrics))
    may_match = otlp_names.make_metric_test(matchers)
    return np.array([may_match(metric or "") for metric in metrics.to_pylist()], bool)


def check_labels(sources: Sources, matchers: Sequence[LabelMatcher], make_test: MakeTest) -> Iterator[FindOptions]:
    """Yield for each matcher that needs a label the function that finds its tests for a directory or a head."""
    if objects := list_label_objects(sources):
        for matcher in matchers:
            if matcher.name not in (NAME_LABEL, *_ROW_LABELS) and _needs_label(matcher):
                yield partial(_find_options, matcher, objects, make_test)


def _needs_label(matcher: LabelMatcher) -> bool:
    """Return True if a series without the label cannot match, as for ``pod="a"`` but not for ``pod!="a"``."""
    try:
        return matcher.operator in ("=", "=~") and not matches_missing_label(matcher)
    except ParsingError:
        return False  # The evaluation refuses a pattern that came as a parameter.


def list_label_objects(sources: Sources) -> list[str]:
    """Return the sources of the table's attributes and resource, or none if one of them is computed."""
    found = [sources[name] for name in ("attributes", "resource") if name in sources]
    return [] if None in found else list(filter(None, found))


def _find_options(
    matcher: LabelMatcher, objects: Sequence[str], make_test: MakeTest, list_keys: ListKeys
) -> Options | None:
    """Return tests of which a series passes one if it can have a matching label, or None if the keys are not known.

    A key is compared with the matcher if its string is the label. Of any other key it is enough that it exists.
    """
    tests = []
    for source in objects:
        if (has_strings := list_keys(source)) is None:
            return None
        keys = sorted(key for key in has_strings if matcher.name in otlp_names.list_labels_of(key))
        are_strings = all(has_strings[key] for key in keys)
        is_job = keys == [otlp_names.SERVICE, otlp_names.NAMESPACE]
        if are_strings and len(keys) == 1:
            # For k8s_pod="a", the only key is "k8s.pod", and its string is the label.
            tests.append(make_test(matcher, source, keys[0]))
        elif are_strings and is_job and (jobs := list_accepted(matcher)):
            # job="shop/api" is made of the namespace "shop" and the service "api".
            evaluate = partial(_ends_any, jobs)
            tests.append(ValueTest(source=source, label=otlp_names.SERVICE, evaluate=evaluate, name=("job", *jobs)))
        else:
            # The keys "a.b" and "a_b" give a_b="x;y" together, and the number 200 gives code="200".
            tests += [ValueTest(source=source, label=key, evaluate=_has_value, name="exists") for key in keys]
    if not tests:
        # No key can give the label, so the test of a key that no series has rules out the whole segment.
        tests.append(make_test(matcher, objects[0], matcher.name))
    return [(test,) for test in tests]


def _ends_any(jobs: Sequence[str], services: pa.Array) -> np.ndarray:
    """Return which names of services are the end of a job, which begins with the namespace if there is one."""
    spend_work(_METRIC_NS * len(services) * len(jobs) // 32)
    return np.array(
        [service is not None and any(job.endswith(service) for job in jobs) for service in services.to_pylist()], bool
    )


def _has_value(values: pa.Array) -> np.ndarray:
    is_valid: np.ndarray = values.is_valid().to_numpy(zero_copy_only=False)
    return is_valid
