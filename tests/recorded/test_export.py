"""A recorded export, which every later version must import."""

from pathlib import Path

import pytest

from _sunrpc_stdlib.text_files import open_text
from kvstore.item import as_json
from kvstore.kvctl.base.data_files import read_file
from tests.recorded.cluster import POLICY, load_history
from tests.recorded.versions import for_each_version

pytestmark = pytest.mark.core


@for_each_version
def test_recorded_export_is_readable(files: Path) -> None:
    with open_text((files / "cluster/export.jsonl").open("rb")) as file:
        origin, records = read_file(file)
        items = [tuple(map(as_json, (r.namespace, r.key, r.value))) for r in records]
    assert origin.cluster_id
    assert origin.revision
    assert origin.policy == POLICY
    newest = {state["namespace"]: state["items"] for state in load_history(files)}
    expected = [
        (namespace, item["key"], item["value"])
        for namespace, namespace_items in newest.items()
        for item in namespace_items
    ]
    assert items == expected != []
