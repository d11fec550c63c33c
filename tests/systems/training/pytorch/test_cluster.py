"""The same jobs under `torchrun` in the simulator. `properties/real/torchrun` has the elastic job."""

import pytest

from tests.processes.executable.support import needs
from tests.services.test_search import search_of
from tests.systems.training.pytorch.jobs import clusters

pytestmark = [pytest.mark.slow, needs("torchrun", packages=("torch",))]


@pytest.mark.parametrize(
    "test", [clusters.one_machine, clusters.two_machines, clusters.one_rank], ids=["one", "two", "one_rank"]
)
def test_a_correct_job_survives(test) -> None:
    stats, failure = search_of(test, examples=8, shrink_seconds=0)
    assert (failure and failure.headline, stats.is_vacuous) == (None, False)


@pytest.mark.parametrize(
    ("test", "words"),
    [
        (clusters.no_fsync, "at train.py:"),
        (clusters.scheduler_lost, "differs from the uninterrupted run in the learning rate"),
        (clusters.never_resumes, "does not resume from its checkpoint directory"),
        (clusters.forgets_torn_checkpoint, "goes back to step 1, so it has lost the checkpoint"),
        (clusters.keeps_first_checkpoint, "goes back to step 4, so it has lost the checkpoint"),
        (clusters.trusts_export, "leaves `final.pt` half written"),
        (clusters.outdated_export, "with `export/model.pt` from step 3"),
    ],
    ids=["no_fsync", "scheduler_lost", "never_resumes", "forgets_torn", "keeps_first", "trusts_export", "outdated"],
)
def test_a_bug_is_found(test, words: str) -> None:
    _, failure = search_of(test, examples=100, shrink_seconds=0)
    assert words in failure.headline


def test_an_exit_with_an_empty_message_is_a_failure() -> None:
    _, failure = search_of(clusters.fails_at_the_end, examples=3, shrink_seconds=0)
    assert failure.headline.startswith("exit status 1: peer reference fails")
