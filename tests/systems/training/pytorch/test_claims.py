"""The claims, on records that are made without torch."""

from contextlib import nullcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from simharness.systems.training.pytorch.gradients import check_equals_one_worker, check_replicas
from simharness.systems.training.pytorch.records import RankLog
from simharness.systems.training.pytorch.resume import check_resumes, check_resumes_resized, possible_skips
from simharness.systems.training.pytorch.samples import check_epochs_shuffled, check_sample_accounting
from simharness.systems.training.pytorch.verdicts import ClaimFailedError, InconclusiveError, NotApplicableError
from tests.systems.training.pytorch.records import attempt, log_of, sketch, step

ORDERS = st.integers(12, 30).flatmap(lambda size: st.permutations(range(size)))
SIX = range(1, 7)


def sharded(order, ranks, batch_size, size, **loader):
    return [log_of([order[rank::ranks]] * 2, batch_size, size, **loader) for rank in range(ranks)]


@given(ORDERS, st.integers(1, 3), st.integers(1, 3), st.booleans())
def test_padding_and_dropping_the_last_batch_are_correct(order, ranks, batch_size, is_whole_batches):
    unit = ranks * batch_size if is_whole_batches else ranks
    size = len(order)
    check_sample_accounting(sharded(order + order[: -size % unit], ranks, batch_size, size))
    check_sample_accounting(sharded(order[: size - size % unit], ranks, batch_size, size, drops_last=True))


@given(ORDERS, st.integers(1, 3), st.integers(1, 3), st.data())
def test_a_sample_that_replaces_another_or_is_missing_fails(order, ranks, batch_size, data):
    size = len(order)
    index = data.draw(st.integers(1, size - 1))
    with pytest.raises(ClaimFailedError, match=f"sample {order[0]} counts again"):
        check_sample_accounting(sharded([*order[:index], order[0], *order[index + 1 :]], ranks, batch_size, size))
    with pytest.raises(ClaimFailedError, match=f"such as sample {order[index]}"):
        check_sample_accounting(sharded(order[:index] + order[index + 1 :], ranks, batch_size, size))


def test_what_the_claims_about_samples_cannot_judge():
    twelve = list(range(12))
    with pytest.raises(InconclusiveError, match="Train for two epochs"):
        check_sample_accounting([log_of([twelve[:8]], 4, 12)])
    with pytest.raises(InconclusiveError, match="left the loader"):
        check_sample_accounting([log_of([twelve[:8]] * 2, 4, 12, batch_count=None)])
    with pytest.raises(InconclusiveError, match="no batch of a DataLoader"):
        check_sample_accounting(attempt(SIX))
    with pytest.raises(InconclusiveError, match="at least 10 samples"):
        check_epochs_shuffled([log_of([twelve[:4]] * 2, 2, 4)])
    with pytest.raises(NotApplicableError):
        check_epochs_shuffled([log_of([twelve] * 2, 4, 12, shuffles=False)])
    with pytest.raises(NotApplicableError):
        check_epochs_shuffled([log_of([twelve], 4, 12, draws_freely=True, batch_count=None)])


def test_samples_outside_the_shards_must_be_for_validation():
    logs = [log_of([shard] * 2, 2, 10, subset=shard) for shard in ((0, 1, 2, 3), (4, 5, 6, 7))]
    with pytest.raises(InconclusiveError, match="2 of 10 samples, such as sample 8, are in no rank's shard"):
        check_sample_accounting(logs)
    logs[0].add(replace(logs[0].passes[0], number=2, subset=(8, 9)))
    check_sample_accounting(logs)


def test_the_order_of_a_custom_sampler_is_judged_unless_it_is_sorted():
    twelve = list(range(12))
    mixed = [*twelve[5:], *twelve[:5]]

    def check(*epochs):
        check_epochs_shuffled([log_of(epochs, 4, 12, shuffles=False, is_custom=True)])

    check(mixed, twelve[::-1])
    with pytest.raises(InconclusiveError, match=r"same shuffled order.*the script's own"):
        check(mixed, mixed)
    with pytest.raises(NotApplicableError):
        check(twelve, twelve)


def test_ranks_must_take_the_same_number_of_steps():
    with pytest.raises(ClaimFailedError, match="rank 1 takes 5 steps, but rank 0 takes 6"):
        check_replicas([attempt(SIX)[0], attempt(range(1, 6))[0]])


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({}, ClaimFailedError),
        ({"gradient_sketch": sketch(float("nan"))}, ClaimFailedError),
        ({"has_batch_norm": True}, InconclusiveError),
        ({"random_state": {"torch": "x"}}, InconclusiveError),
        ({"inputs": ("other",)}, InconclusiveError),
        ({"weights_before": "other"}, InconclusiveError),
    ],
)
def test_another_gradient_fails_only_if_nothing_explains_it(changes, error):
    with pytest.raises(error, match="step 1"):
        check_equals_one_worker([RankLog([step(1, **{"gradient_sketch": sketch(1.01), **changes})])], attempt([1], 1))


@given(st.lists(st.tuples(st.integers(0, 6), st.integers(0, 6)), max_size=3))
def test_any_repeat_of_steps_is_correct_and_its_place_is_found(crashes):
    attempts = []
    start = 0
    for steps, lost in crashes:
        attempts.append(range(start + 1, min(6, start + steps) + 1))
        start = max(start, min(6, start + steps) - lost)
    attempts.append(range(start + 1, 7))
    logs = [attempt(numbers) for numbers in attempts]
    check_resumes(logs, attempt(SIX))
    assert possible_skips(logs, attempt(SIX)) == [[numbers[0] - 1] if numbers else [] for numbers in attempts]


@pytest.mark.parametrize(
    ("saved", "fails"), [("ab", False), ("", False), ("a", False), ("abc", False), ("ac", False), ("aB", True)]
)
def test_a_restart_may_save_more_or_fewer_tensors_but_no_other_values(saved, fails):
    def run(digests):
        return [RankLog([step(1, saved_tensors={digest: digest.lower() for digest in digests})])]

    with pytest.raises(ClaimFailedError, match="saves, such as `b`") if fails else nullcontext():
        check_resumes([run(saved)], run("ab"))


@pytest.mark.parametrize(
    ("exported", "error"),
    [
        ("", None),
        ("trained", None),
        ("initial trained", None),
        ("data initial trained data", None),
        ("initial", InconclusiveError),
        ("initial data", InconclusiveError),
        ("data initial data", InconclusiveError),
        ("initial initial", ClaimFailedError),
        ("trained initial", InconclusiveError),
        ("other trained", InconclusiveError),
        ("other", ClaimFailedError),
    ],
)
def test_a_restart_without_a_step_must_export_the_trained_weights(exported, error):
    at_start = [{"cached once": "data"}, {"initial": "weight"}]
    finished = [RankLog([step(1, saved_tensors={"trained": "weight"})], saved_before_steps=at_start)]
    saves = [{digest: "data" if digest == "data" else "weight"} for digest in exported.split()]
    restart = [RankLog(saved_before_steps=saves)]
    words = "such as `weight`" if error is ClaimFailedError else "saves `weight` with a value"
    with pytest.raises(error, match=words) if error else nullcontext():
        check_resumes([finished, restart], finished)


@pytest.mark.parametrize(
    ("resumed", "words"),
    [
        ([3, 4, 5], "ends after step 5"),
        ([], "ends after step 3"),
        ([3, 5, 6], "step 4, rank 0 differs"),
        ([7], "has ended after step 6"),
        ([9], "weights that it has never had"),
    ],
)
def test_a_job_that_skips_or_adds_steps_fails(resumed, words):
    with pytest.raises(ClaimFailedError, match=words):
        check_resumes([attempt([1, 2, 3]), attempt(resumed)], attempt(SIX))


def test_a_resized_job_may_resume_after_a_step_that_has_changed_nothing():
    def run(numbers, ranks):
        weights = {1: {"weights_before": "weights 1"}}
        return [RankLog([step(number, optimizer_state=(), **weights.get(number, {})) for number in numbers])] * ranks

    check_resumes_resized(run([2, 3], ranks=1), run([1, 2, 3], ranks=2))


def test_one_rank_may_save_the_last_step_after_the_other_has_died():
    check_resumes([[attempt(SIX)[0], attempt(range(1, 6))[0]], attempt([])], attempt(SIX))


@pytest.mark.parametrize(("ranks", "second_gradient", "error"), [(2, 2, ClaimFailedError), (3, 2.1, InconclusiveError)])
def test_only_three_ranks_may_round_differently(ranks, second_gradient, error):
    def rounded(gradient):
        first = step(1, gradient="rounded", gradient_sketch=sketch(1 + 1e-7), weights_after="near")
        second = step(
            2, weights_before="near", optimizer_state=("near",), gradient="near", gradient_sketch=sketch(gradient)
        )
        return [RankLog([first, second])] * ranks

    check_resumes([rounded(2)[:1] * 3], attempt([1, 2], 3))
    with pytest.raises(error):
        check_resumes([rounded(second_gradient)], attempt([1, 2], ranks))
