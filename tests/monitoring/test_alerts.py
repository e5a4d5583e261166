"""The alert rules, which promtool tests with the simulated metrics of three nodes.

Each scenario changes some series of a healthy cluster for 40 minutes, and lists the alerts that
then fire. No other alert may fire.

Values are in promtool's notation. `7x40` is the value 7 and then 40 repetitions, and `0+60x40`
begins at 0 and increases by 60 each minute, 40 times. So `1x10 0x29` also has 41 values.
"""

import json
import re
import shutil
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.monitoring.files import PAGE, RULES

ALERTS = re.findall(r"- alert: (\w+)", RULES.read_text())

FAST, SLOW = "0.01", "2.5"
"""Upper bounds of the buckets for fast and slow calls, in seconds."""


def healthy() -> dict[str, str]:
    """Return the series of a healthy cluster, with a value every minute. Node a is the leader."""
    series = {}
    for node in "abc":
        labels = f'job="kv",instance="{node}"'
        leads = int(node == "a")
        series |= {
            f"up{{{labels}}}": "1x40",
            f"kvd_uptime_seconds{{{labels}}}": "0+60x40",
            f"kvd_has_leader{{{labels}}}": "1x40",
            f"kvd_is_leader{{{labels}}}": f"{leads}x40",
            f"kvd_term{{{labels}}}": "7x40",
            f"kvd_disk_free_bytes{{{labels}}}": "90000000000x40",
            f"kvd_disk_reserve_bytes{{{labels}}}": "33000000x40",
            f"kvd_memory_limit_bytes{{{labels}}}": "8000000000x40",
            f"kvd_memory_free_bytes{{{labels}}}": "7000000000x40",
            f"process_start_time_seconds{{{labels}}}": "1000x40",
            f"kvd_certificate_expiration_timestamp_seconds{{{labels}}}": "8000000x40",
            f'kvd_requests_total{{{labels},procedure="KV_GET",code="ok"}}': "0+300x40",
            f'kvd_requests_total{{{labels},procedure="KV_GET",code="not_found"}}': "0+300x40",
            f'kvd_requests_total{{{labels},procedure="KV_GET",code="busy"}}': "0+1x40",
        }
        for number in "123":
            series[f'kvd_member_reachable{{{labels},node="{number}"}}'] = "1x40"
            series[f'kvd_member_voter{{{labels},node="{number}"}}'] = "1x40"
            if leads:
                series[f'kvd_member_behind_entries{{{labels},node="{number}"}}'] = "5x40"
        for name in (
            f"kvd_log_write_seconds_bucket{{{labels}",
            f'kvd_request_seconds_bucket{{{labels},procedure="KV_PUT"',
            f'kvd_request_seconds_bucket{{{labels},procedure="KV_GET"',
            f'kvd_request_seconds_bucket{{{labels},procedure="KV_WATCH"',
        ):
            is_watch = "WATCH" in name  # watches wait on purpose
            series[f'{name},le="{FAST}"}}'] = "0x40" if is_watch else "0+100x40"
            series[f'{name},le="{SLOW}"}}'] = "0+100x40"
            series[f'{name},le="+Inf"}}'] = "0+100x40"
    return series


A, B, C = ('job="kv",instance="a"', 'job="kv",instance="b"', 'job="kv",instance="c"')

SCENARIOS: dict[str, tuple[dict[str, str], set[str]]] = {
    "a healthy cluster": ({}, set()),
    "node c is down": (
        {
            f"up{{{C}}}": "1x10 0x29",
            f"kvd_has_leader{{{C}}}": "1x10",
            f'kvd_member_reachable{{{A},node="3"}}': "1x10 0x29",
            f'kvd_member_reachable{{{B},node="3"}}': "1x10 0x29",
        },
        {"KvdDown", "KvdMemberUnreachable", "KvdOneFailureFromOutage"},
    ),
    "node c of five is silent": (
        {
            f'kvd_member_reachable{{{A},node="3"}}': "0x40",
            f'kvd_member_reachable{{{A},node="4"}}': "1x40",
            f'kvd_member_reachable{{{A},node="5"}}': "1x40",
            f'kvd_member_voter{{{A},node="4"}}': "1x40",
            f'kvd_member_voter{{{A},node="5"}}': "1x40",
            f'kvd_member_behind_entries{{{A},node="4"}}': "5x40",
            f'kvd_member_behind_entries{{{A},node="5"}}': "5x40",
        },
        {"KvdMemberUnreachable"},
    ),
    "a learner has not been started": (
        {
            f'kvd_member_reachable{{{A},node="4"}}': "0x40",
            f'kvd_member_voter{{{A},node="4"}}': "0x40",
        },
        {"KvdMemberUnreachable"},
    ),
    "the majority is lost": (
        {f"kvd_has_leader{{{labels}}}": "0x40" for labels in (A, B, C)}
        | {f"kvd_is_leader{{{A}}}": "0x40"},
        {"KvdNoLeader"},
    ),
    "all nodes are down": (
        {series: values.replace("x40", "x10") for series, values in healthy().items()}
        | {f"up{{{labels}}}": "1x10 0x29" for labels in (A, B, C)},
        {"KvdDown", "KvdNoLeader"},
    ),
    "node b is cut off": ({f"kvd_has_leader{{{B}}}": "0x40"}, {"KvdNodeWithoutLeader"}),
    "elections": (
        {f"kvd_term{{{labels}}}": "7x30 8+1x9" for labels in (A, B, C)},
        {"KvdLeaderChanges"},
    ),
    "a new node learns the term": ({f"kvd_term{{{C}}}": "0x30 7x9"}, set()),
    "a lagging follower": (
        {f'kvd_member_behind_entries{{{A},node="2"}}': "0x10 20000x29"},
        {"KvdFollowerBehind"},
    ),
    "a reachable follower stores nothing": (
        {f'kvd_member_behind_entries{{{A},node="2"}}': "0x10 1+2x29"},
        {"KvdFollowerBehind"},
    ),
    "a reachable follower has acknowledged nothing to the new leader": (
        {f'kvd_member_behind_entries{{{A},node="2"}}': "0x10"},
        {"KvdFollowerBehind"},
    ),
    "the lag of a dead leader is unknown": (
        {
            f'kvd_member_behind_entries{{{A},node="2"}}': "0x10",
            f'kvd_member_reachable{{{A},node="2"}}': "1x10 0x29",
        },
        {"KvdMemberUnreachable", "KvdOneFailureFromOutage"},
    ),
    "a follower's lag varies under load": (
        {f'kvd_member_behind_entries{{{A},node="2"}}': "0 3 9 40 " * 10},
        set(),
    ),
    "a slow disk": (
        {f'kvd_log_write_seconds_bucket{{{B},le="{FAST}"}}': "0+90x40"},
        {"KvdSlowDisk"},
    ),
    "slow changes": (
        {f'kvd_request_seconds_bucket{{{B},procedure="KV_PUT",le="{FAST}"}}': "0+90x40"},
        {"KvdSlowChanges"},
    ),
    "slow reads": (
        {f'kvd_request_seconds_bucket{{{B},procedure="KV_GET",le="{FAST}"}}': "0+90x40"},
        {"KvdSlowReads"},
    ),
    "calls fail": (
        {f'kvd_requests_total{{{B},procedure="KV_PUT",code="no_quorum"}}': "0+100x40"},
        {"KvdRequestsFail"},
    ),
    "too many leases": (
        {f'kvd_limit_reached_total{{{B},limit="leases"}}': "0+1x40"},
        {"KvdLimitReached"},
    ),
    "one burst of leases": ({f'kvd_limit_reached_total{{{B},limit="leases"}}': "0x35 99x4"}, set()),
    "little space": ({f"kvd_disk_free_bytes{{{C}}}": "99000000x40"}, {"KvdDiskNearlyFull"}),
    # In the following scenarios, `kind` is the number of a KV_ALARM constant.
    "no space": (
        {f'kvd_alarm{{{labels},node="3",kind="1"}}': "1x40" for labels in (A, B, C)},
        {"KvdNoSpace"},
    ),
    "different data": (
        {f'kvd_alarm{{{labels},node="3",kind="2"}}': "1x40" for labels in (A, B, C)},
        {"KvdDataDiffers"},
    ),
    "damaged files": (
        {f'kvd_alarm{{{labels},node="3",kind="3"}}': "1x40" for labels in (A, B, C)},
        {"KvdDamagedFiles"},
    ),
    "a copied directory": (
        {f'kvd_alarm{{{labels},node="3",kind="4"}}': "1x40" for labels in (A, B, C)},
        {"KvdDirectoryCopied"},
    ),
    "another cluster": (
        {f'kvd_alarm{{{labels},node="3",kind="6"}}': "1x40" for labels in (A, B, C)},
        {"KvdOtherCluster"},
    ),
    "lost changes": (
        {f'kvd_alarm{{{labels},node="3",kind="5"}}': "1x40" for labels in (A, B, C)},
        {"KvdChangesLost"},
    ),
    "a disk that hangs": (
        {f'kvd_alarm{{{labels},node="3",kind="7"}}': "1x40" for labels in (A, B, C)},
        {"KvdDiskHangs"},
    ),
    "an old certificate": (
        {f"kvd_certificate_expiration_timestamp_seconds{{{B}}}": "1200000x40"},
        {"KvdCertificateExpires"},
    ),
    "much memory": (
        {f"kvd_memory_free_bytes{{{A}}}": "1500000000x40"},
        {"KvdMemory"},
    ),
    "a node that restarts": (
        {f"process_start_time_seconds{{{B}}}": "1000x30 2000+100x9"},
        {"KvdRestarts"},
    ),
    "another program that restarts": (
        {'process_start_time_seconds{job="other",instance="d"}': "1000+100x40"},
        set(),
    ),
}


@pytest.fixture(autouse=True)
def _needs_promtool() -> None:
    if not shutil.which("promtool"):
        pytest.skip("needs promtool (prometheus)")


def promtool(*words: str | Path) -> str:
    """Run promtool, and return its output."""
    result = subprocess.run(["promtool", *words], capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    assert result.returncode == 0, output
    return output


def test_promtool_accepts_rules() -> None:
    assert f"SUCCESS: {len(ALERTS)} rules found" in promtool("check", "rules", RULES)


@pytest.mark.deep
def test_alerts_fire_only_in_their_scenarios(tmp_path: Path) -> None:
    assert set().union(*(fires for _, fires in SCENARIOS.values())) == set(ALERTS)
    tests = [
        {
            "name": name,
            "interval": "1m",
            "input_series": [
                {"series": series, "values": values}
                for series, values in (healthy() | changes).items()
            ],
            "promql_expr_test": [
                {
                    "expr": 'group by (alertname) (ALERTS{alertstate="firing"})',
                    "eval_time": "40m",
                    "exp_samples": [
                        {"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in fires
                    ],
                }
            ],
        }
        for name, (changes, fires) in SCENARIOS.items()
    ]
    file = tmp_path / "tests.json"  # JSON is valid YAML
    content = {"rule_files": [str(RULES)], "evaluation_interval": "2m", "tests": tests}
    file.write_text(json.dumps(content))
    promtool("test", "rules", file)


def test_alerts_link_to_runbook() -> None:
    page = PAGE.read_text()
    headings = {line.lstrip("# ").lower() for line in page.splitlines() if line.startswith("#")}
    (group,) = yaml.safe_load(RULES.read_text())["groups"]
    for rule in group["rules"]:
        assert rule["labels"]["severity"] in {"warning", "critical"}
        assert set(rule["annotations"]) == {"summary", "description", "runbook"}
        page_name, _, section = rule["annotations"]["runbook"].partition("#")
        assert page_name == "docs/operations/monitoring.md"
        assert section == rule["alert"].lower()
        assert section in headings
