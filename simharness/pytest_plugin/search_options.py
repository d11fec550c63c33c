"""Turns pytest's command line into the `Options` that all searches of a session share.

`session_state.py` declares the options. Profiles and overrides are validated here, because that
takes imports which a session without simharness tests should not pay for.
"""

import os
from functools import partial
from pathlib import Path
from typing import Final

import pytest
from msgspec.structs import replace

from simharness.pytest_plugin import session_state
from simharness.search.options import PROFILES, ROOT, Options
from simharness.search.session_options import Session
from simharness.search.workers import available_cores
from simharness.simulator.plugins.overrides import Overrides
from simharness.support.child_process import WATCH_VARIABLE
from simharness.support.dask_cluster import Cluster
from simharness.support.errors import OperationalError, RefusedError
from simharness.support.run_context.process_snapshots import are_snapshots_disabled

_EXAMPLES_AFTER_FAILURE: Final = 15
"""One bug should not hide the next, but a failing test should still end soon."""


def read_options(config: pytest.Config) -> Options:
    """Return the search options that the command line asks for.

    Raises:
        UsageError: If a profile, bug or system option is unknown, or two options conflict.
    """
    option = partial(session_state.option, config)
    profile_name = option("--sim-profile")
    if profile_name is not None and profile_name not in PROFILES:
        raise pytest.UsageError(f"--sim-profile: {profile_name!r} is unknown; choose from {', '.join(PROFILES)}")
    try:
        overrides = Overrides.parse(option("--bug") or (), option("--sim-option") or ())
    except RefusedError as error:
        raise pytest.UsageError(describe_override_error(error)) from None
    if option("--sim-seconds") and option("--sim-examples"):
        raise pytest.UsageError("--sim-seconds: cannot be combined with --sim-examples; give one of them")

    seed = config.getoption("hypothesis_seed", None)
    if str(seed).lstrip("-").isdigit():
        seed = int(seed)
    if option("--sim-resume") and seed is None:
        raise pytest.UsageError(
            "--sim-resume: repeats the search with the given --hypothesis-seed; add that. "
            "A search with a random seed resumes without this option"
        )
    shrink_seconds = option("--sim-shrink-seconds")
    large_shrink_seconds = None
    if shrink_seconds is None:
        shrink_seconds = session_state.SHRINK_SECONDS
        large_shrink_seconds = session_state.LARGE_SHRINK_SECONDS
    stops_at_first_failure = config.getoption("maxfail", 0) == 1
    xdist_workers = getattr(config, "workerinput", {}).get("workercount", 1)
    options = Options(
        profile=PROFILES[profile_name or "dev"],
        has_profile=profile_name is not None,
        seconds=option("--sim-seconds"),
        examples=option("--sim-examples"),
        shrink_seconds=shrink_seconds,
        large_shrink_seconds=large_shrink_seconds,
        jobs=option("--sim-jobs") or max(1, available_cores() // xdist_workers),
        twice=bool(option("--sim-check-determinism")),
        no_snapshots=bool(option("--sim-no-snapshots")) or are_snapshots_disabled(),
        all_faults=bool(option("--sim-all-faults")),
        keep_going=bool(option("--sim-keep-going")),
        examples_after_failure=0 if stops_at_first_failure else _EXAMPLES_AFTER_FAILURE,
        fail_unreached=bool(option("--sim-fail-unreached")),
        overrides=overrides,
        seed=seed,
        random_seed=session_state.seed(config),
        repeats_resumed=bool(option("--sim-resume")),
        hypothesis_profile=config.getoption("hypothesis_profile", None) or "",
        is_watched=WATCH_VARIABLE in os.environ,
        artefacts=option("--sim-artefacts") or ROOT,
        directory=str(config.invocation_params.dir),
    )
    return replace(options, **config.stash.get(session_state.OPTION_CHANGES, {}))


def connect_cluster(config: pytest.Config, session: Session) -> Cluster | None:
    """Connect to the cluster of `--sim-dask`, if that is given, until pytest ends.

    Raises:
        UsageError: If Dask is missing, or no scheduler answers.
    """
    address = session_state.option(config, "--sim-dask")
    if address is None:
        return None
    if not address:
        raise pytest.UsageError("--sim-dask: is empty; give the address of a scheduler, such as tcp://scheduler:8786")
    try:
        cluster = Cluster("--sim-dask", address, Path(session.root))
    except RefusedError as error:
        raise pytest.UsageError("; ".join(f"{field}: {rule}" for _, field, rule in error.problems)) from None
    except OperationalError as error:
        raise pytest.UsageError(str(error)) from None
    config.add_cleanup(cluster.close)
    return cluster


def describe_override_error(error: RefusedError) -> str:
    """Format an error from `Overrides`, with pytest's name for the CLI's `--option`."""
    return "; ".join(f"{field.replace('--option', '--sim-option')}: {rule}" for _, field, rule in error.problems)
