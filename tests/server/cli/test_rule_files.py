"""Tests how rule files are read, as people write and save them."""

from pathlib import Path

import pytest

from cratepy.errors import BadRequest
from cratepy.server.cli.commands.rule_files import read_rule_file

RULE = "groups:\n- name: g\n  rules:\n  - alert: A\n    expr: up\n"
DOUBLING = "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(40))


def read(folder: Path, text: str, encoding: str = "utf-8") -> list[str]:
    (path := folder / "rules.yml").write_bytes(text.encode(encoding))
    return [rule for group in read_rule_file(path) for rule in group.rules]


@pytest.mark.parametrize("text", ["1", "yes", "No", "010", "1.10", "1e3", "12:30", "2026-01-01", "=", ".inf", "é"])
def test_a_scalar_keeps_its_text(text: str, tmp_path: Path) -> None:
    (rule,) = read(tmp_path, f"{RULE}    labels:\n      on: {text}\n      x: ~\n      y: 'null'")
    assert f"""{{"on" = '{text}', "x" = '', "y" = 'null'}}""" in rule


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_files_from_other_editors_are_read(encoding: str, tmp_path: Path) -> None:
    text = f"---\n{RULE}    for: 0m\t# é\n    labels:\n---\n".replace("\n", "\r\n")
    assert read(tmp_path, text, encoding) == ["""ALERT "A" AS PROMQL 'up'"""]


def test_anchors_and_merges_are_resolved(tmp_path: Path) -> None:
    text = RULE + "    labels: &a {x: 1, y: 1}\n  - &a {record: b, expr: 1, labels: {y: 2, <<: [*a, {x: 3}]}}\n  - *a"
    assert read(tmp_path, text)[1:] == ["""RECORD "b" WITH ("labels" = {"x" = '1', "y" = '2'}) AS PROMQL '1'"""] * 2


def test_empty_files_and_manifests_of_the_operator_are_read(tmp_path: Path) -> None:
    for text in ("", "# none", "groups:", "groups: [{name: g, rules: []}]"):
        assert read(tmp_path, text) == []
    assert read(tmp_path, "kind: PrometheusRule\nspec:" + f"\n{RULE}".replace("\n", "\n  ")) == read(tmp_path, RULE)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (RULE + "    debug: true", 'group "g": rule "A": the field "debug"'),
        (RULE + "  type: graphite", 'group "g": the field "type"'),
        (RULE + "    expr: 1", "line 6: the key expr is given twice"),
        (RULE + "    record: b", "either alert or record"),
        (RULE.replace("alert", "record") + "    for: 1m", '"for" is not supported'),
        (RULE + "    for: 5", "for has to be a duration"),
        (RULE + "  limit: many", "whole number"),
        (RULE + "    labels:\n      a: {{ $value }}", "needs quotes"),
        (RULE + "    labels: {a: [1]}", "a has to be text"),
        (RULE + "- name: g", "repeated"),
        (RULE.replace(" up", " "), "expr is missing"),
        (RULE.replace(" up", " !include other"), "the tag !include"),
        (RULE + "\tfor: 1m", "line 6"),
        ("- a", "expected a mapping"),
        ("groups: &a [*a]", "not defined"),
        ("\0", "not text"),
        pytest.param("[" * 99 + "]" * 99, "too deeply", id="deep"),
        pytest.param("a0: &a0 x\n" + DOUBLING, "with its aliases", id="doubling"),
    ],
)
def test_a_mistake_is_named_with_its_place(text: str, message: str, tmp_path: Path) -> None:
    with pytest.raises(BadRequest, match=rf"rules\.yml: .*{message}"):
        read(tmp_path, text)


def test_a_subquery_gets_the_interval_as_its_step_and_an_offset_of_zero_is_kept(tmp_path: Path) -> None:
    path = tmp_path / "rules.yml"
    rule = """{alert: A, expr: 'delta(a{b=~"[[:digit:]]"}[1m: ]) + delta(c[1m:2s])'}"""
    path.write_text(f"groups: [{{name: g, query_offset: 0s, rules: [{rule}]}}]")
    (group,) = read_rule_file(path, "5s")
    assert 'delta(a{b=~"[[:digit:]]"}[1m:5s]) + delta(c[1m:2s])' in group.rules[0]
    assert group.options == {"query_offset": "0s"}
