"""Evaluates the rules of deploy/alerts.yml with Prometheus' own tool."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

RULES = Path(__file__).parents[3] / "deploy/alerts.yml"
PAGE = {
    "exp_labels": {"job": "db", "severity": "critical"},
    "exp_annotations": {"summary": "Some rows cannot be read."},
}


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed")
@pytest.mark.parametrize(
    ("scrapes_by_node", "alerts"),
    [(["1 0 " * 4, "0 1 " * 4], []), (["0 1 1 1 1 1 1 1", "0 stale"], [PAGE])],
    ids=["new partitions", "an outage"],
)
def test_only_primaries_that_stay_missing_page(scrapes_by_node, alerts, tmp_path):
    series = [
        {"series": f'cratepy_missing_primaries{{job="db", instance="{node}"}}', "values": values.strip()}
        for node, values in enumerate(scrapes_by_node)
    ]
    expected = {"eval_time": "105s", "alertname": "CratepyMissingPrimaries", "exp_alerts": alerts}
    case = {"interval": "15s", "input_series": series, "alert_rule_test": [expected]}
    path = tmp_path / "test.yml"
    path.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": "15s", "tests": [case]}))
    done = subprocess.run(["promtool", "test", "rules", path], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
