"""Tests the templates of alerts: their results against promtool, their errors, and their limits."""

from __future__ import annotations

import json
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from cratepy.errors import SQLParseError
from cratepy.functions.templates.template import parse_template

LABELS = {"__name__": "m", "instance": "db-1.example.org:9100", "job": 'a "straße" {{ $value }} <é>', "n": "1536"}
URL = "http://127.0.0.1:9090/prom"
OF_TEXT = r"""
{{ $labels.instance }} {{ .Labels.job }} [{{ $labels.missing }}] {{ $labels }} {{ $.Labels.n }} }}
{{ $externalLabels.site }} {{ .ExternalLabels }} {{ $externalURL }}
a  {{- " b " -}}  c {{- /* gone }} */ -}} d {{/**/}} {{-3}} {{ 0x1F }} {{ 017 }} {{ 1e3 }} {{ 'a' }} {{ .5 }}
{{ "}}\t\u00e9\xc3\xa9\101\"" }} {{ `\n{{` }} {{ true }}
{{ if eq $labels.n "1" "1536" }}x{{ else }}y{{ end }}{{ if $labels.no }}1{{ else if not 0 }}2{{ else }}3{{ end }}
{{ with $labels.no }}{{ . }}{{ else }}{{ .Labels.n }}{{ end }}{{ with $n := $labels.n }}{{ . }}{{ $n }}{{ end }}
{{ range $k, $v := $labels }}{{ if eq $k "job" }}{{ continue }}{{ end }}{{ $k }}={{ $v }},{{ end }}
{{ $x := 1 }}{{ range $labels }}{{ $x = . }}{{ break }}{{ end }}{{ if 1 }}{{ $x := 5 }}{{ end }}{{ $x }}
{{ or $labels.no "none" }} {{ and 1 0 (len 1) }} {{ "a" | or "" }} {{ len $labels.job }} {{ len $labels }}
{{ index $labels "n" }}{{ index $labels "no" }} {{ slice $labels.instance 1 4 }} {{ slice "abc" 1 }} {{ index "a" 0 }}
{{ $labels.job | toUpper }} {{ "ÀB" | toLower }} {{ title "it's a_b c-d éa 1x" }} {{ $labels.job | html }}
{{ $labels.job | urlquery }} {{ graphLink "a{b=~'c d'}" }} {{ tableLink "up" }} {{ safeHtml "<b>" }}
{{ $labels.instance | stripPort }} {{ stripPort "[::1]:80" }} {{ stripPort "::1" }} {{ stripPort "a" }}
{{ $labels.instance | stripDomain }} {{ stripDomain "127.0.0.1:80" }} {{ stripDomain "a.b" }}
{{ reReplaceAll "(.*):(?P<p>\\d+)" "${p}\\$1 $1x $$ $7 $" $labels.instance }} {{ reReplaceAll "a*" "-" "baacé" }}
{{ reReplaceAll "^a" "" "aaa" }} {{ reReplaceAll "^$" "none" "" }} {{ match "^db" $labels.instance }}
{{ $labels.n | humanize1024 }} {{ humanize 12345 }} {{ parseDuration "1h2m10ms" }} {{ parseDuration "0" }}
{{ print 1 2 "a" 3 }} {{ println "a" 1 }} {{ printf "%q %+q %5.2s|%-4s|%x" $labels.job "é\n" "abc" "é" "ab" }}
{{ printf "%d %s" 1 }} {{ printf "%05d %.3d %x%%" -12 4 255 "a" 1.5 }} {{ printf "%[2]s %[1]T %" 1 "a" }}
{{ printf "%.2f" $labels.n }} {{ printf "%t %s" true true }} {{ printf "%.1f" 3 }}
{{ define "t" }}{{ .arg0 }}-{{ .arg1 }}{{ end }}{{ template "t" (args 1 "b") }}{{ block "u" 2 }}{{ $ }}{{ end }}
{{ with printf "m{n='%s'}" $labels.n | query }}{{ . | first | value }} {{ (first .).Labels.n }}{{ end }}
{{ range query "m" | sortByLabel "n" }}{{ .Value }} {{ label "job" . }}{{ end }}{{ range query "no" }}{{ else }}0{{end}}
""".strip().splitlines()
OF_NUMBERS = [
    "{{ $value }} {{ humanize $value }} {{ humanize1024 .Value }} {{ $value | humanizePercentage }}",
    "{{ humanizeDuration $value }} {{ if and (lt $value 9e9) (gt $value -9e9) }}{{ humanizeTimestamp $value }}{{end}}",
    "{{ gt $value 1.0 }} {{ ge $value 1.0 }} {{ le $value 1.0 }} {{ ne $value 1.0 }} {{ if $value }}y{{ end }}",
    *(
        f'{{{{ $value | printf "%{directive}" }}}}'
        for directive in (".2f", "0.0f", ".f", "f", "+09.1f", "-9.3g", "% e", "e", "G", ".4g", "8v", "d", ".2s", "1f%")
    ),
]


def expand(text: str, value: float = 1.5, labels: dict[str, str] = LABELS) -> str:
    return parse_template(text).expand(
        labels=labels,
        value=value,
        external_labels={"site": "north"},
        external_url=URL,
        query=lambda query: [] if query == "no" else [(LABELS, 1.5)],
    )


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
def test_prometheus_gives_the_same_texts(tmp_path: Path) -> None:
    draw = random.Random(1)
    numbers = [float(text) for text in ("0", "-0", "1", "nan", "inf", "-inf", "999.96", "1e6", "59.9999", "60", "1e-4")]
    numbers += [round(draw.uniform(-3, 10), draw.randrange(9)) * 10.0 ** draw.randint(-9, 14) for _ in range(80)]
    cases = [("m", 1.5, LABELS, [text]) for text in OF_TEXT] + [(f"vector({n})", n, {}, OF_NUMBERS) for n in numbers]
    shown = {name: value for name, value in LABELS.items() if name != "__name__"}
    rules, checks = [], []
    for number, (query, value, labels, texts) in enumerate(cases):
        annotations = {f"a{n}": text for n, text in enumerate(texts)}
        rules.append({"alert": f"A{number}", "expr": query, "annotations": annotations})
        expanded = {name: expand(text, value, labels) for name, text in annotations.items()}
        alert = {"exp_labels": labels and shown, "exp_annotations": expanded}
        checks.append({"alertname": f"A{number}", "eval_time": "0m", "exp_alerts": [alert]})
    series = ",".join(f"{name}={json.dumps(value)}" for name, value in shown.items())
    test = {
        "interval": "1m",
        "input_series": [{"series": f"m{{{series}}}", "values": "1.5"}],
        "external_labels": {"site": "north"},
        "external_url": URL,
        "alert_rule_test": checks,
    }
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "g", "rules": rules}]}))
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": ["rules.yml"], "tests": [test]}))
    result = subprocess.run(["promtool", "test", "rules", "test.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr


def test_the_value_of_a_label_is_not_expanded() -> None:
    assert expand("{{ $labels.job }} {{ externalURL }} {{ pathPrefix }}") == f"{LABELS['job']} {URL} /prom"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{ if false }}{{ $value | toTime }}{{ end }}", '"toTime" is not supported'),
        ('{{ printf "%#v" 1 }}', "%#v is not supported"),
        ("{{ $label.job }}", "undefined variable"),
        ('{{ template "slack" . }}', '"slack" is not defined'),
        ("{{ if 1 }}", "is missing"),
        ("{{ $value", "unclosed action"),
        ("{{ $labels.a-b }}", "unexpected '-'"),
        pytest.param("{{ " + "(" * 5000 + " }}", "nesting", id="parentheses"),
        pytest.param("{{ if 1 }}" * 5000, "nesting", id="blocks"),
    ],
)
def test_what_cannot_be_expanded_is_refused_by_name(text: str, message: str) -> None:
    with pytest.raises(SQLParseError, match=message):
        parse_template(text)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{ gt $value 1 }}", "incompatible types"),
        ("{{ .__class__ }}", "can't evaluate field"),
        ('{{ query "no" | first }}', "no elements"),
        ('{{ match "(" "" }}', "regular expression"),
        ("{{ range 1000000000000 }}{{ end }}", "steps"),
        ('{{ range 99 }}{{ $x := query "m" }}{{ end }}', "queries"),
        ('{{ $x := "ab" }}{{ range 99 }}{{ $x = print $x $x }}{{ end }}', "longer than"),
        ('{{ $x := "ab" }}{{ range 99 }}{{ $x = reReplaceAll "" $x $x }}{{ end }}', "too long"),
        ('{{ printf "%9999999d" 1 }}', "longer than"),
        ('{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}', "nesting"),
    ],
)
def test_an_expansion_fails_within_its_limits(text: str, message: str) -> None:
    with pytest.raises(SQLParseError, match=message):
        expand(text)


def test_damaged_templates_raise_no_other_error() -> None:
    draw = random.Random(2)
    words = " ".join(OF_TEXT + OF_NUMBERS).split()
    expanded = 0
    for _ in range(2_000):
        pieces = draw.choice(OF_TEXT + OF_NUMBERS).split()
        pieces[draw.randrange(len(pieces))] = draw.choice(words)[: draw.choice((0, 1, 99, 99))]
        try:
            expanded += bool(expand(" ".join(pieces)))
        except SQLParseError:
            continue
    assert expanded > 200
