"""A model file is complete only with its last byte."""

import io
import json
import zipfile
from pathlib import Path

import pytest

from simharness.systems.training.pytorch.model_files import check_present, survey
from simharness.systems.training.pytorch.verdicts import ClaimFailedError


def archive() -> bytes:
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as file:
        file.writestr("archive/data/0", bytes(16))
    return content.getvalue()


def safetensors() -> bytes:
    header = json.dumps(
        {"__metadata__": {}, "weight": {"dtype": "F32", "shape": [4], "data_offsets": [0, 16]}}
    ).encode()
    return len(header).to_bytes(8, "little") + header + bytes(16)


@pytest.mark.parametrize("content", [archive(), safetensors()], ids=["torch", "safetensors"])
def test_no_prefix_is_complete(tmp_path: Path, content: bytes) -> None:
    (tmp_path / "step").mkdir()
    for size in range(len(content) + 1):
        (tmp_path / f"step/{size}").write_bytes(content[:size])
    assert [name for name, is_complete in survey(tmp_path).items() if is_complete] == [f"step/{len(content)}"]


def test_only_a_kind_that_both_uninterrupted_runs_leave_can_be_missing() -> None:
    first = {"step-6.pt": True, "final.pt": True, "run-ab.pt": True, "log": False}
    second = {"step-6.pt": True, "final.pt": True, "run-cd.pt": True, "log": False}
    check_present({"step-5.pt": True, "final.pt": True}, first, second)
    with pytest.raises(ClaimFailedError, match=r"without `final\.pt`"):
        check_present({"step-6.pt": True, "left-over.pt": True}, first, second)


@pytest.mark.xfail(strict=True, reason="a false Pass: all shards are of one kind, so one of them stands for all")
def test_a_missing_shard_is_reported() -> None:
    shards = {"model-00001-of-00002.safetensors": True, "model-00002-of-00002.safetensors": True}
    with pytest.raises(ClaimFailedError, match="model-00002"):
        check_present({"model-00001-of-00002.safetensors": True}, shards, shards)
