"""Logs each statement that took longer than ``log.slow_statement_threshold``. Parameter values are not logged."""

from __future__ import annotations

import logging

from cratepy import limits
from cratepy.execution.job_metrics import CompletionEvent
from cratepy.model.masking import mask_secrets

log = logging.getLogger(__name__)


def log_if_slow(threshold_s: float, ended: CompletionEvent) -> None:
    if ended.took_s >= threshold_s:
        fields = {
            "duration_ms": round(ended.took_s * 1000),
            "user": ended.context.user,
            "job": ended.context.job_id,
            "rows": ended.rows,
            "statement": mask_secrets(ended.context.text)[: limits.REPORTED_STATEMENT_CHARS_MAX],
        }
        log.warning("%(duration_ms)d ms, %(rows)d rows, user %(user)s, job %(job)s: %(statement)s", fields)
