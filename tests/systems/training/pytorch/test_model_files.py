"""A model file is complete only with its last byte, and each needs a counterpart after a crash."""

import io
import json
import zipfile
from contextlib import nullcontext
from itertools import permutations
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from simharness.systems.training.pytorch.checkpoints import kind_of
from simharness.systems.training.pytorch.model_files import Dated, check_present, survey
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError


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


def test_a_torn_sequence_of_archives_is_not_complete(tmp_path: Path) -> None:
    (tmp_path / "shard.distcp").write_bytes(archive() + archive()[:-1])
    assert survey(tmp_path) == {"shard.distcp": False}


def test_a_link_counts_if_it_leads_to_a_model(tmp_path: Path) -> None:
    (tmp_path / "step").mkdir()
    (tmp_path / "step/model.pt").write_bytes(archive())
    for name, target in {"file": "step/model.pt", "folder": "step", "dangling": "gone", "loop": "loop"}.items():
        (tmp_path / name).symlink_to(target)
    assert survey(tmp_path) == {"step/model.pt": True, "file": True, "folder": True, "dangling": False, "loop": False}


SHARDS = {"model-1-of-2.safetensors": 6, "model-2-of-2.safetensors": 6}


@pytest.mark.parametrize(
    ("found", "uninterrupted"),
    [
        ({"step-5.pt": 5, "step-6.pt": 6}, {"step-4.pt": 4, "step-6.pt": 6}),
        ({"version_0/last.pt": 3, "version_1/last.pt": 6}, {"version_0/last.pt": 6}),
        ({**SHARDS, "left-over.pt": 6}, SHARDS),
    ],
    ids=["rotation_after_sigterm", "new_directory", "temporary_file"],
)
def test_a_crash_may_change_the_paths(found: Dated, uninterrupted: Dated) -> None:
    check_present(found, uninterrupted)


@pytest.mark.parametrize(
    ("found", "uninterrupted", "words"),
    [
        ({"model-1-of-2.safetensors": 6}, SHARDS, "without `model-2-of-2.safetensors`"),
        ({"3/1.pt": 3, "3/2.pt": 3, "6/1.pt": 6}, {"6/1.pt": 6, "6/2.pt": 6}, "without `6/2.pt`"),
        ({"epoch2.pt": 6}, {"epoch1.pt": 3, "epoch2.pt": 6}, "without `epoch1.pt`"),
        ({"model.pt": 3}, {"model.pt": 6}, "with `model.pt` from step 3, but .* after step 6"),
        ({"left-over.pt": 3}, {"final.pt": 6}, "without `final.pt`"),
    ],
    ids=["shard", "shard_beside_older_ones", "earlier_export", "outdated", "beside_an_older_temporary_file"],
)
def test_a_lost_file_is_named(found: Dated, uninterrupted: Dated, words: str) -> None:
    with pytest.raises(ClaimFailedError, match=words):
        check_present(found, uninterrupted)


def test_a_file_with_another_name_may_be_the_lost_one() -> None:
    with pytest.raises(InconclusiveError, match=r"whether `run-cd\.pt` replaces it"):
        check_present({"run-cd.pt": 6}, {"run-ab.pt": 6})


FILES = st.dictionaries(st.sampled_from(["a1", "a2", "a3", "b1", "b2"]), st.integers(0, 3))


@given(found=FILES, uninterrupted=FILES)
@example(found={"a2": 3}, uninterrupted={"a1": 3, "a2": 1})
def test_the_check_passes_exactly_if_the_files_can_be_paired(found: Dated, uninterrupted: Dated) -> None:
    def is_counterpart(other: str, path: str) -> bool:
        return kind_of(other) == kind_of(path) and found[other] >= uninterrupted[path]

    pairings = permutations(found, len(uninterrupted))
    can_be_paired = any(all(map(is_counterpart, others, uninterrupted)) for others in pairings)
    with nullcontext() if can_be_paired else pytest.raises((ClaimFailedError, InconclusiveError)):
        check_present(found, uninterrupted)
