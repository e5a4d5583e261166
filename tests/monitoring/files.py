"""Paths of the monitoring files that we ship, and of their page."""

from pathlib import Path

MONITORING = Path(__file__).parents[2] / "deploy/monitoring"
PAGE = Path(__file__).parents[2] / "docs/operations/monitoring.md"
RULES = MONITORING / "alerts.yml"
