"""The decorator `test`. The peer of the test function imports this module too, so the search is imported on first use."""

# ruff: noqa: PT028  # `test` is no test of pytest

import inspect
from collections.abc import Callable
from functools import wraps
from typing import Any, NoReturn, overload

from hypothesis.strategies import SearchStrategy

from simharness.services.system.definitions import ServiceSystem, ServiceTest
from simharness.services.system.definitions import system as system_of
from simharness.support.errors import ArgumentError


@overload
def test(function: Callable[..., Any], /) -> Callable[..., None]: ...
@overload
def test(
    system: ServiceSystem = ..., /, **strategies: SearchStrategy[Any]
) -> Callable[[Callable[..., Any]], Callable[..., None]]: ...
def test(system: Any = None, /, **strategies: SearchStrategy[Any]) -> Callable[..., Any]:
    """Turn a function into a simulated test. Each example starts the services, if any, and calls it in the test peer.

    With services, the function gets a `World` first, and faults occur inside `world.faults()`. Without them it tests a library:
    stalls and pauses can hit it from its first line, and it gets a `World` only if its first parameter is named `world`.

    It takes keyword arguments and may be async. `@settings`, `@example`, `@seed`, `parametrize` and fixtures work as with
    `@given`. Each value must be plain data, such as an enum, a time or a dataclass.

    Args:
        system: The result of `sim.system`. Omit it to test a library.
        strategies: A strategy for each drawn argument. Arguments shrink together with the faults.

    Raises:
        InputError: If the function is not at the top level of its module, or does not take these arguments.

    Example:
        >>> from urllib.request import urlopen
        >>> web = sim.system(api=sim.service("python -m http.server 8000", ready=8000))
        >>> @sim.test(web, requests=st.integers(1, 3))
        ... def test_requests_succeed_despite_faults(world, requests):
        ...     with world.faults(sim.fault.Restart):
        ...         for _ in range(requests):
        ...             assert world.retry(urlopen, "http://api:8000").status == 200
        >>> from queue import Queue
        >>> @sim.test(items=st.integers(2, 5))
        ... def test_a_queue_loses_nothing(world, items):
        ...     queue = Queue()
        ...     world.concurrently(lambda item: queue.put(item), range(items))
        ...     assert queue.qsize() == items
    """
    if inspect.isfunction(system):  # `@sim.test` without parentheses
        return test(**strategies)(system)
    system = system_of() if system is None else system
    if not isinstance(system, ServiceSystem):
        raise ArgumentError("sim.test(system)", "must be the result of `sim.system(...)`")

    def decorate(function: Callable[..., Any]) -> Callable[..., None]:
        declared = ServiceTest(function=function, system=system, strategies=strategies)
        others = _other_parameters(declared)

        @wraps(function)
        def run(**fixed: Any) -> None:
            from simharness.services.search import run_test  # noqa: PLC0415  # see the module

            __tracebackhide__ = True
            declared.take_decorators(run)
            run_test(declared, fixed)

        def searchable() -> Any:
            """Return the test without fixtures, for a sweep."""
            from simharness.services.search import searchable_for_sweep  # noqa: PLC0415  # see the module

            declared.take_decorators(run)
            return searchable_for_sweep(declared)

        run.__dict__.update(
            service_test=declared,
            service_wrapper=run,
            searchable=searchable,
            __signature__=inspect.Signature(others),
        )
        return run

    return decorate


test.__test__ = False  # type: ignore[attr-defined]  # else pytest collects it after `from simharness import test`


def _other_parameters(declared: ServiceTest) -> list[inspect.Parameter]:
    """Return the parameters that pytest provides."""
    function = declared.function
    parameters, name = list(inspect.signature(function).parameters.values()), function.__qualname__

    def refuse(rule: str) -> NoReturn:
        raise ArgumentError(name, rule)

    if "." in name.rpartition("<locals>.")[2]:  # a method
        refuse("must be at the top level of its module, so that its peer can import it")
    if declared.takes_world and (not parameters or parameters[0].name in declared.strategies):
        refuse("must take the world as its first argument")
    if hasattr(function, "hypothesis"):
        refuse("draws its own arguments: give the strategies to `sim.test`, and remove `@given`")
    for argument, strategy in declared.strategies.items():
        if all(parameter.name != argument for parameter in parameters):
            refuse(f"has no parameter {argument}")
        if not isinstance(strategy, SearchStrategy):
            refuse(f"needs a strategy for {argument}, such as `st.just(...)`")
    return [parameter for parameter in declared.parameters if parameter.name not in declared.strategies]
