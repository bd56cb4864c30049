"""The lists of optimizer rules agree with the installed DataFusion, so that a rule of a new version cannot run
unnoticed.
"""

from __future__ import annotations

from pathlib import Path

from datafusion import SessionContext

from cratepy.execution.engine import optimizer_rules as rules
from cratepy.execution.engine.sessions import ExecutionMode, SessionOptions, SessionPool
from tests.named_limits import limits


def rules_that_run(session: SessionContext) -> tuple[set[str], set[str]]:
    """Return the session's logical and physical rules.

    EXPLAIN VERBOSE has a row for each, even if it changes nothing.
    """
    steps = [row["plan_type"] for row in session.sql("EXPLAIN VERBOSE SELECT 1").to_pylist()]
    steps = steps[steps.index("analyzed_logical_plan") :]
    logical, physical = (
        {step.removeprefix(prefix) for step in steps if step.startswith(prefix)}
        for prefix in ("logical_plan after ", "physical_plan after ")
    )
    return logical, physical


def test_every_rule_of_the_installed_version_is_listed_once() -> None:
    """After an upgrade, add a new rule to those that are off, unless a measurement shows that it is needed."""
    logical, physical = rules_that_run(SessionContext())
    assert sorted(logical) == sorted([*rules.LOGICAL_RULES_USED, *rules.LOGICAL_RULES_REMOVED])
    assert sorted(physical) == sorted([*rules.PHYSICAL_RULES_USED, *rules.PHYSICAL_RULES_DISABLED])


def test_our_sessions_run_only_the_logical_rules_that_are_used(tmp_path: Path) -> None:
    sessions = SessionPool(memory_bytes=64 * limits.MIB, spill_path=tmp_path)
    for way in ExecutionMode:
        logical, _ = rules_that_run(sessions.take(SessionOptions(2, 8_192, way, False)))
        assert logical == set(rules.LOGICAL_RULES_USED)


def test_our_sessions_have_the_options_of_disabled_physical_rules_off(tmp_path: Path) -> None:
    sessions = SessionPool(memory_bytes=64 * limits.MIB, spill_path=tmp_path)
    session = SessionContext(
        sessions.take(SessionOptions(2, 8_192, ExecutionMode.PARALLEL, False))
        .copied_config()
        .with_information_schema(True)
    )
    settings = {row["name"]: row["value"] for row in session.sql("SHOW ALL").to_pylist()}
    assert {settings[f"datafusion.{option}"] for option in rules.PHYSICAL_RULES_DISABLED.values()} == {"false"}
    assert settings["datafusion.optimizer.enable_join_dynamic_filter_pushdown"] == "false"
